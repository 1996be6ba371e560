package main

import (
	"encoding/json"
	"fmt"
	"strings"
)

const (
	flatLimits = `account.nats.limits.mem_storage=1048576 & account.nats.limits.disk_storage=2097152` + and +
		`account.nats.limits.streams=-1 & account.nats.limits.consumer=-1`
	tieredLimits = `account.nats.limits.tiered_limits.R1={"mem_storage":1048576,"disk_storage":2097152,"streams":-1,"consumer":-1}`
)

// Limits that are tried both for the whole account and for the tier R1. What follows " => " is pushed later.
var jetStreamLimits = []string{
	`LIMIT.streams=-1`, `LIMIT.mem_storage=-1 & LIMIT.disk_storage=-1`, `LIMIT.mem_storage=`, `LIMIT.disk_storage=`,
	`LIMIT.mem_storage= & LIMIT.disk_storage=`, `LIMIT.mem_storage=1024 & LIMIT.disk_storage=1024`,
	`LIMIT.streams=2`, `LIMIT.streams=`, `LIMIT.consumer=1`, `LIMIT.consumer=`, `LIMIT.max_ack_pending=10`,
	`LIMIT.max_bytes_required=true`, `LIMIT.mem_max_stream_bytes=4096`, `LIMIT.disk_max_stream_bytes=4096`,
	`LIMIT.streams=1 => LIMIT.streams=3`, `LIMIT.streams=3 => LIMIT.streams=1 & LIMIT.consumer=1`,
	`LIMIT.mem_storage= & LIMIT.disk_storage= => LIMIT.mem_storage=1048576`, `LIMIT.streams=1 => LIMIT.mem_storage= & LIMIT.disk_storage=`,
}

var jetStreamTiers = []string{
	`account.name="without JetStream"`,
	`account.nats.limits.tiered_limits.R3={"mem_storage":1048576,"disk_storage":1048576,"streams":-1,"consumer":-1}`,
	`TIERED & account.nats.limits.tiered_limits.R3={"disk_storage":4096,"streams":1}`,
	`TIERED & account.nats.limits.tiered_limits.gold={"disk_storage":4096}`,
	`TIERED & FLAT & account.nats.limits.streams=1`,
	`FLAT => TIERED`, `TIERED => FLAT & account.nats.limits.tiered_limits=`,
}

func jetStreamCases() (cases []testCase) {
	add := func(title, limits string) {
		changes := strings.NewReplacer("FLAT", flatLimits, "TIERED", tieredLimits, "LIMIT", limits).Replace(title)
		cases = append(cases, testCase{"jetstream", title, standard, func(t *trial) { t.tryJetStream(changes) }})
	}
	for _, changes := range jetStreamLimits {
		add("FLAT"+and+changes, "account.nats.limits")
		add("TIERED"+and+changes, "account.nats.limits.tiered_limits.R1")
	}
	for _, changes := range jetStreamTiers {
		add(changes, "")
	}
	return cases
}

func (t *trial) tryJetStream(changes string) {
	first, update, hasUpdate := strings.Cut(changes, " => ")
	d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"), `connect.no_responders=true`, first)
	t.mustPush(d, "account")
	c := t.mustLogIn(d, "user")
	c.send("SUB reply.* replies")
	t.probeJetStream(c, "A")
	if hasUpdate {
		t.mustPush(d.reissue("account").apply(update), "account")
		t.probeJetStream(c, "B")
	}
}

// probeJetStream creates streams whose names begin with a prefix, and consumers of the first that it gets.
func (t *trial) probeJetStream(c *client, prefix string) {
	t.recordAccountInfo(c, prefix+" before")
	var created []string
	for number, settings := range []string{
		`"storage":"memory"`, `"storage":"file"`, `"storage":"memory","max_bytes":4096`, `"storage":"file","max_bytes":8192`,
		`"storage":"memory","max_bytes":1046000`, `"storage":"file","max_bytes":4194304`, `"storage":"memory","num_replicas":3`,
	} {
		name := fmt.Sprint(prefix, number)
		if t.callAPI(c, "stream "+name+" "+settings, "$JS.API.STREAM.CREATE."+name, fmt.Sprintf(`{"name":%q,%s}`, name, settings)) != nil {
			created = append(created, name)
		}
	}
	if len(created) > 0 {
		stream := created[0]
		for number, limit := range []int{11, 0, 10, -1} {
			label := fmt.Sprintf("consumer of %s with max_ack_pending %d", stream, limit)
			request := fmt.Sprintf(`{"stream_name":%q,"config":{"durable_name":"C%d","ack_policy":"explicit","max_ack_pending":%d}}`, stream, number, limit)
			if info := t.callAPI(c, label, fmt.Sprintf("$JS.API.CONSUMER.CREATE.%s.C%d", stream, number), request); info != nil {
				t.record(label+", in effect", fmt.Sprint(info.get("config.max_ack_pending")))
			}
		}
		t.callAPI(c, "a message of 2048 bytes to "+stream, stream, strings.Repeat("x", 2048))
	}
	t.recordAccountInfo(c, prefix+" after")
}

// callAPI records the error code of a request, and returns the response if it has none.
func (t *trial) callAPI(c *client, label, subject, request string) *document {
	c.publish(subject, "reply.api", request)
	if !c.await(func() bool { return len(c.messages) > 0 }) {
		panic(fmt.Sprintf("%s: no response, but %q", label, c.take()))
	}
	received, response := c.takeMessages()[0], &document{}
	if received.payload == "" {
		status, _, _ := strings.Cut(received.header, "\r\n")
		t.record(label, status)
		return nil
	}
	check(json.Unmarshal([]byte(received.payload), &response.parts))
	if response.get("error") != nil {
		t.record(label, fmt.Sprint("error ", response.get("error.code"), " ", response.get("error.err_code")))
		return nil
	}
	t.record(label, "success")
	return response
}

func (t *trial) recordAccountInfo(c *client, step string) {
	info := t.callAPI(c, "info "+step, "$JS.API.INFO", "")
	if info == nil {
		return
	}
	var facts []string
	describe := func(prefix string) {
		limits, _ := info.get(prefix + "limits").(object)
		paths := []string{"streams", "consumers", "reserved_memory", "reserved_storage"}
		for name := range limits {
			paths = append(paths, "limits."+name)
		}
		for _, path := range paths {
			facts = append(facts, fmt.Sprintf("%s%s=%s", prefix, path, must(json.Marshal(info.get(prefix+path)))))
		}
	}
	describe("")
	tiers, _ := info.get("tiers").(object)
	for tier := range tiers {
		describe("tiers." + tier + ".")
	}
	t.record("limits "+step, facts...)
}
