package main

import (
	"bufio"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// connections opens so many connections, spread over the nodes. The caller closes them.
func (c *cluster) connections(count int) (all []*nats.Conn, closeAll func()) {
	for number := range count {
		all = append(all, must(nats.Connect("nats://"+c.nodes[number%3].url, nats.NoReconnect())))
	}
	return all, func() {
		for _, nc := range all {
			nc.Close()
		}
	}
}

func concurrentGets(c *cluster) []float64 {
	bucket := must(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: "B", Replicas: 3}))
	c.awaitCurrent("KV_B")
	rate(1000, 16, func(number int) { must(bucket.Put(c.ctx, fmt.Sprint("k", number), payload(number, 128))) })
	c.awaitCurrent("KV_B")
	return []float64{c.bucketRate(scaled(200_000), func(bucket jetstream.KeyValue, number int) {
		must(bucket.Get(c.ctx, fmt.Sprint("k", number%1000)))
	})}
}

// bucketRate is rate with 32 clients of the bucket B.
func (c *cluster) bucketRate(count int, step func(jetstream.KeyValue, int)) float64 {
	return clientRate(c, 32, count, func(js jetstream.JetStream) jetstream.KeyValue { return must(js.KeyValue(c.ctx, "B")) }, step)
}

// clientRate is rate with so many clients, each with a connection of its own.
func clientRate[T any](c *cluster, clients, count int, open func(jetstream.JetStream) T, step func(T, int)) float64 {
	all, closeAll := c.connections(clients)
	defer closeAll()
	idle := make(chan T, len(all))
	for _, nc := range all {
		idle <- open(must(jetstream.New(nc)))
	}
	return c.rate(count, len(all), func(number int) {
		own := <-idle
		defer func() { idle <- own }()
		step(own, number)
	})
}

// core measures messages without JetStream, between two nodes.
func core(c *cluster) []float64 {
	all, closeAll := c.connections(2)
	defer closeAll()
	sender, receiver, count := all[0], all[1], scaled(2_000_000)
	var received atomic.Int64
	check(must(receiver.Subscribe("data", func(*nats.Msg) { received.Add(1) })).SetPendingLimits(-1, -1))
	must(receiver.Subscribe("echo", func(request *nats.Msg) { _ = request.Respond(request.Data) }))
	c.await("the subscriptions are known", func() bool {
		_, err := sender.Request("echo", nil, time.Second)
		return err == nil
	})
	start := time.Now()
	for number := range count {
		check(sender.Publish("data", payload(number, 128)))
	}
	c.await("all messages arrive", func() bool { return received.Load() == int64(count) })
	publishes := float64(count) / time.Since(start).Seconds()
	requests := rate(scaled(20_000), 1, func(number int) { must(sender.Request("echo", payload(number, 128), 5*time.Second)) })
	return []float64{publishes, requests}
}

// idleConnections measures the process that holds the connections, each with one subscription.
func idleConnections(c *cluster) []float64 {
	for number := range scaled(10_000) {
		connection := must(net.Dial("tcp", c.nodes[0].url))
		defer connection.Close()
		must(fmt.Fprintf(connection, "CONNECT {\"verbose\":false}\r\nSUB _INBOX.%d.* 1\r\nPING\r\n", number))
		for reader := bufio.NewReader(connection); must(reader.ReadString('\n')) != "PONG\r\n"; {
		}
	}
	return []float64{c.nodes[0].memoryMiB()}
}
