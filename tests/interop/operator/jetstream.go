package main

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/jwt/v2"
)

// Outcomes of requests.
const (
	success             = "success"
	storageExceeded     = "error 400 10002"
	tooManyStreams      = "error 400 10027"
	replicasNeedCluster = "error 500 10074"
	maxBytesRequired    = "error 400 10113"
	noTier              = "error 400 10120"
)

// The fields of $JS.API.INFO that say how much an account or a tier uses.
var usageFields = []string{"streams", "consumers", "reserved_memory", "reserved_storage"}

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
	`LIMIT.max_bytes_required=true`,
	// The storage has no limit here, because the servers report different ones of two violated limits.
	`LIMIT.mem_max_stream_bytes=4096 & LIMIT.mem_storage=-1`, `LIMIT.disk_max_stream_bytes=4096 & LIMIT.disk_storage=-1`,
	`LIMIT.streams=1 => LIMIT.streams=3`, `LIMIT.streams=3 => LIMIT.streams=1 & LIMIT.consumer=1`,
	`LIMIT.mem_storage= & LIMIT.disk_storage= => LIMIT.mem_storage=1048576`, `LIMIT.streams=1 => LIMIT.mem_storage= & LIMIT.disk_storage=`,
}

var jetStreamTiers = []string{
	`account.name="without JetStream"`,
	`account.nats.limits.tiered_limits.R3={"mem_storage":1048576,"disk_storage":1048576,"streams":-1,"consumer":-1}`,
	`TIERED & account.nats.limits.tiered_limits.R3={"disk_storage":4096,"streams":1}`,
	`TIERED & account.nats.limits.tiered_limits.gold={"disk_storage":4096}`,
	`TIERED & account.nats.limits.tiered_limits.R5={"disk_storage":4096} & account.nats.limits.tiered_limits.R6={"disk_storage":4096}`,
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
	d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"), first)
	t.mustPush(d, "account")
	c := t.logInForAPI(d, "user")
	t.probeJetStream(c, d, "A")
	if hasUpdate {
		t.mustPush(d.reissue("account").apply(update), "account")
		t.probeJetStream(c, d, "B")
	}
}

// logInForAPI logs the part user in, and subscribes to the replies to its requests.
func (t *trial) logInForAPI(d *document, name string) *client {
	c := t.logIn(name, d.apply(`connect.no_responders=true`), "user")
	if c == nil {
		panic("the login of " + name + " is refused")
	}
	c.send("SUB reply.* replies")
	return c
}

// probeJetStream creates streams whose names begin with a prefix, and consumers of the first that it gets.
func (t *trial) probeJetStream(c *client, d *document, prefix string) {
	limits := limitsOfOneReplica(d)
	t.recordAccountInfo(c, limits, prefix+" before")
	var created []*document
	for number, settings := range []string{
		`"storage":"memory"`, `"storage":"file"`, `"storage":"memory","max_bytes":4096`, `"storage":"file","max_bytes":8192`,
		`"storage":"memory","max_bytes":1046000`, `"storage":"file","max_bytes":4194304`,
	} {
		name := fmt.Sprint(prefix, number)
		if info := t.callAPI(c, "stream "+name+" "+settings, "$JS.API.STREAM.CREATE."+name, fmt.Sprintf(`{"name":%q,%s}`, name, settings)); info != nil {
			created = append(created, info)
		}
	}
	outcome, _ := c.request("$JS.API.STREAM.CREATE.replicated", `{"name":"replicated","storage":"memory","num_replicas":3}`)
	t.record("stream "+prefix+" with three replicas", t.amendReplicas(outcome))
	if len(created) > 0 {
		stream := created[0].text("config.name")
		for number, limit := range []int{11, 0, 10, -1} {
			label := fmt.Sprintf("consumer of %s with max_ack_pending %d", stream, limit)
			request := fmt.Sprintf(`{"stream_name":%q,"config":{"durable_name":"C%d","ack_policy":"explicit","max_ack_pending":%d}}`, stream, number, limit)
			if info := t.callAPI(c, label, fmt.Sprintf("$JS.API.CONSUMER.CREATE.%s.C%d", stream, number), request); info != nil {
				t.record(label+", in effect", fmt.Sprint(info.get("config.max_ack_pending")))
			}
		}
		const size = 2048
		outcome, _ := c.request(stream, strings.Repeat("x", size))
		t.record(fmt.Sprintf("a message of %d bytes to %s", size, stream),
			t.amendFirstMessage(outcome, size, created[0].text("config.storage"), limits))
	}
	t.recordAccountInfo(c, limits, prefix+" after")
}

// callAPI records the outcome of a request, and returns the response if it is no error.
func (t *trial) callAPI(c *client, label, subject, request string) *document {
	outcome, response := c.request(subject, request)
	t.record(label, outcome)
	return response
}

// request returns the status or the error code of a response, or else success and the response.
func (c *client) request(subject, request string) (outcome string, response *document) {
	c.publish(subject, "reply.api", request)
	if !c.await(func() bool { return len(c.messages) > 0 }) {
		panic(fmt.Sprintf("%s: no response, but %q", subject, c.take()))
	}
	received, response := c.takeMessages()[0], &document{}
	if received.payload == "" {
		status, _, _ := strings.Cut(received.header, "\r\n")
		return status, nil
	}
	check(json.Unmarshal([]byte(received.payload), &response.parts))
	if response.get("error") != nil {
		return fmt.Sprint("error ", response.get("error.code"), " ", response.get("error.err_code")), nil
	}
	return success, response
}

func (t *trial) recordAccountInfo(c *client, limits jwt.JetStreamLimits, step string) {
	info := t.callAPI(c, "info "+step, "$JS.API.INFO", "")
	if info == nil {
		return
	}
	t.amendAccountInfo(info, limits)
	var facts []string
	describe := func(prefix string) {
		limits, _ := info.get(prefix + "limits").(object)
		paths := slices.Clone(usageFields)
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
