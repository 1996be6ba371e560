package main

import (
	"fmt"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

func init() {
	workloads = append(workloads,
		workload{"imports", []row{
			{"messages through a stream import, 128 B, 1/s", "1x the default"},
			{"requests through a service import, one at a time, 1/s", "1x the default"},
			{"the same, 32 at a time, 1/s", "1x the default"}}, imports},
		workload{"accounts", []row{{"10,000 accounts with a user and two imports each, MiB", "1x the default"}}, manyAccounts})
}

// withImporters replaces the cluster of the run with one server. Its account E exports a stream and a
// service to the accounts I0, I1 and so on. Each account has a user of its name.
func (c *cluster) withImporters(count int) *node {
	c.close()
	var accounts strings.Builder
	accounts.WriteString("E { users: [{user: E, password: p}], exports: [{stream: 'data.>'}, {service: 'echo.*'}] }\n")
	for number := range count {
		fmt.Fprintf(&accounts, "I%d { users: [{user: I%[1]d, password: p}], imports: [%s, %s] }\n", number,
			"{stream: {account: E, subject: 'data.>'}, prefix: e}", "{service: {account: E, subject: 'echo.*'}, to: 'e.echo.*'}")
	}
	n := &node{name: "single", url: freeAddresses(1)[0], data: filepath.Join(c.dir, "single")}
	n.arguments = c.serverCommand(n.name, fmt.Sprintf("listen: %q\n%s\naccounts {\n%s}\n", n.url, c.jetStreamBlock(n), &accounts))
	c.nodes = append(c.nodes, n)
	c.run(n)
	return n
}

func (c *cluster) logIn(n *node, user string) (nc *nats.Conn) {
	c.await("the server accepts clients", func() bool {
		nc, _ = nats.Connect("nats://"+n.url, nats.UserInfo(user, "p"), nats.NoReconnect())
		return nc != nil
	})
	return nc
}

func imports(c *cluster) []float64 {
	n := c.withImporters(1)
	exporter, importer := c.logIn(n, "E"), c.logIn(n, "I0")
	defer exporter.Close()
	defer importer.Close()
	var received atomic.Int64
	check(must(importer.Subscribe("e.data.*", func(*nats.Msg) { received.Add(1) })).SetPendingLimits(-1, -1))
	must(exporter.Subscribe("echo.*", func(request *nats.Msg) { _ = request.Respond(request.Data) }))
	check(importer.Flush())
	check(exporter.Flush())
	count, start := scaled(2_000_000), time.Now()
	for number := range count {
		check(exporter.Publish("data.a", payload(number, 128)))
	}
	c.await("all messages arrive", func() bool { return received.Load() == int64(count) })
	messages := float64(count) / time.Since(start).Seconds()
	request := func(number int) { must(importer.Request("e.echo.a", payload(number, 128), 5*time.Second)) }
	return []float64{messages, rate(scaled(20_000), 1, request), rate(scaled(200_000), 32, request)}
}

func manyAccounts(c *cluster) []float64 {
	count := scaled(10_000)
	n := c.withImporters(count)
	c.logIn(n, fmt.Sprint("I", count-1)).Close()
	time.Sleep(time.Second)
	return []float64{n.memoryMiB()}
}
