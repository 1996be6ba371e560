package main

import (
	"context"
	"fmt"
	"syscall"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads,
		workload{"failover", []row{
			{"time without service after the leader's kill, s", "0.2x"},
			{"the same when the leader hangs, s", "0.5x"}}, failover},
		workload{"stalls", []row{
			{"slowest publish to another stream during a filtered purge of 1,000,000 keys, ms", ""},
			{"the same during 20 new watchers, ms", ""},
			{"the same during a lower limit, ms", ""},
			{"the same during the deletion, ms", ""}}, stalls},
		workload{"consumers", []row{{"start with 3,000 consumers on an interest stream, s", "2"}}, manyConsumers},
		workload{"erase", []row{{"written by one erasing delete among 320 MiB, MiB", "two segments"}}, erase})
}

// failover measures from a signal to the stream's leader until the next acknowledged publish.
func failover(c *cluster) (figures []float64) {
	c.createStream("S")
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		c.connect(c.connectToLeader("S"))
		c.fill(100, 128, oneSubject)
		name := c.awaitCurrent("S").Cluster.Leader
		for _, n := range c.nodes {
			if n.name != name {
				continue
			}
			check(n.process.Process.Signal(signal))
			start := time.Now()
			c.await("a new leader stores a message", func() bool {
				ctx, cancel := context.WithTimeout(c.ctx, 100*time.Millisecond)
				defer cancel()
				_, err := c.js.Publish(ctx, "S.a", nil, jetstream.WithRetryAttempts(0))
				return err == nil && time.Since(start) > 20*time.Millisecond
			})
			figures = append(figures, time.Since(start).Seconds())
			n.stop(syscall.SIGKILL)
			c.secondsToStart(n)
		}
	}
	return figures
}

// slowestPublish publishes to S during an action and for six more seconds, in which the disk frees
// the space of removed messages. It returns the longest time between two acks in milliseconds.
func (c *cluster) slowestPublish(action func()) float64 {
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	result := make(chan time.Duration, 1)
	go func() {
		var slowest time.Duration
		for last := time.Now(); ctx.Err() == nil; time.Sleep(time.Millisecond) {
			attempt, cancel := context.WithTimeout(ctx, 5*time.Second)
			_, err := c.js.Publish(attempt, "S.a", nil)
			cancel()
			if slowest = max(slowest, time.Since(last)); err == nil {
				last = time.Now()
			}
		}
		result <- slowest
	}()
	action()
	time.Sleep(6 * time.Second)
	stop()
	return (<-result).Seconds() * 1000
}

func stalls(c *cluster) (figures []float64) {
	keys := scaled(1_000_000)
	c.createStream("S")
	config := jetstream.StreamConfig{Name: "K", Subjects: []string{"K.>"}, Replicas: 3, MaxMsgsPerSubject: 1}
	stream := must(c.js.CreateStream(c.ctx, config))
	c.fill(keys, 32, func(number int) string { return fmt.Sprint("K.", number%2, ".", number) })
	c.awaitCurrent("K")
	purge := func() { check(stream.Purge(c.ctx, jetstream.WithPurgeSubject("K.0.*"))) }
	watch := func() {
		for range 20 {
			must(stream.CreateConsumer(c.ctx, jetstream.ConsumerConfig{
				DeliverPolicy: jetstream.DeliverLastPerSubjectPolicy, FilterSubject: "K.>",
				AckPolicy: jetstream.AckNonePolicy, Replicas: 1, MemoryStorage: true}))
		}
	}
	limit := func() {
		config.MaxMsgs = int64(keys / 4)
		must(c.js.UpdateStream(c.ctx, config))
	}
	remove := func() { check(c.js.DeleteStream(c.ctx, "K")) }
	for _, action := range []func(){purge, watch, limit, remove} {
		figures = append(figures, c.slowestPublish(action))
	}
	return figures
}

func manyConsumers(c *cluster) []float64 {
	must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{
		Name: "S", Subjects: []string{"S.>"}, Replicas: 3, Retention: jetstream.InterestPolicy}))
	follower := c.connectToLeader("S")
	rate(scaled(3000), 16, func(number int) {
		config := jetstream.ConsumerConfig{Durable: fmt.Sprint("C", number), FilterSubject: fmt.Sprint("S.", number)}
		must(c.js.CreateConsumer(c.ctx, "S", config))
	})
	c.stopFollower(follower, syscall.SIGTERM)
	return []float64{c.secondsToStart(follower)}
}

func erase(c *cluster) []float64 {
	const size = 16 << 10
	count := scaled(320 << 20 / size)
	c.oneStream()
	c.fill(count, size, oneSubject)
	c.awaitCurrent("S")
	time.Sleep(5 * time.Second)
	before := c.written()
	check(must(c.js.Stream(c.ctx, "S")).SecureDeleteMsg(c.ctx, uint64(count/2+1)))
	time.Sleep(10 * time.Second)
	return []float64{(c.written() - before) / 3 / (1 << 20)}
}
