package main

import (
	"fmt"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

func init() {
	workloads = append(workloads, workload{"leaves", []row{
		{"messages from a leaf to its hub, 128 B, 1/s", "1x the default"},
		{"messages from a hub to its leaf, 128 B, 1/s", "1x the default"},
		{"the same, 16 KiB, 1/s", "1x the default"},
		{"requests across a leaf connection, one at a time, 1/s", "1x the default"},
		{"the same, 32 at a time, 1/s", "1x the default"}}, leaves})
}

// withLeaf replaces the cluster of the run with a hub and its leaf, and returns a client of each.
func (c *cluster) withLeaf() (hub, leaf *nats.Conn) {
	c.close()
	addresses := freeAddresses(3)
	start := func(name, address, leafnodes string) *nats.Conn {
		n := &node{name: name, url: address, data: filepath.Join(c.dir, name)}
		n.arguments = c.serverCommand(name, fmt.Sprintf(
			"server_name: %s\nlisten: %q\n%sauthorization { user: app, password: p }\nleafnodes { %s }\n",
			name, address, c.jetStreamBlock(n), leafnodes))
		c.nodes = append(c.nodes, n)
		c.run(n)
		return c.logIn(n, "app")
	}
	hub = start("hub", addresses[0], fmt.Sprintf("listen: %q", addresses[2]))
	return hub, start("leaf", addresses[1], fmt.Sprintf("remotes: [{url: 'nats://app:p@%s'}]", addresses[2]))
}

// awaitInterest waits until the subscriptions that one client has made so far are known at the server of the other.
func (c *cluster) awaitInterest(publisher, subscriber *nats.Conn) {
	probe := nats.NewInbox()
	must(subscriber.Subscribe(probe, func(request *nats.Msg) { _ = request.Respond(nil) }))
	c.await("a request crosses", func() bool {
		_, err := publisher.Request(probe, nil, time.Second)
		return err == nil
	})
}

// crossing is the rate at which messages of a size go from one client to the other.
func (c *cluster) crossing(publisher, subscriber *nats.Conn, count, size int) float64 {
	var received atomic.Int64
	subject := nats.NewInbox()
	check(must(subscriber.Subscribe(subject, func(*nats.Msg) { received.Add(1) })).SetPendingLimits(-1, -1))
	c.awaitInterest(publisher, subscriber)
	body, start := payload(0, size), time.Now()
	for range count {
		check(publisher.Publish(subject, body))
	}
	c.await("all messages arrive", func() bool { return received.Load() == int64(count) })
	return float64(count) / time.Since(start).Seconds()
}

func leaves(c *cluster) []float64 {
	hub, leaf := c.withLeaf()
	defer hub.Close()
	defer leaf.Close()
	must(hub.Subscribe("echo", func(request *nats.Msg) { _ = request.Respond(request.Data) }))
	request := func(number int) { must(leaf.Request("echo", payload(number, 128), 5*time.Second)) }
	return []float64{
		c.crossing(leaf, hub, scaled(2_000_000), 128),
		c.crossing(hub, leaf, scaled(2_000_000), 128),
		c.crossing(hub, leaf, scaled(50_000), 16<<10),
		rate(scaled(20_000), 1, request),
		rate(scaled(200_000), 32, request),
	}
}
