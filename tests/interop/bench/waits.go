package main

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// In these workloads, each client waits for one operation before it begins the next.
func init() {
	workloads = append(workloads,
		workload{"latency", []row{{"one publish at a time, median µs", "1x the default"}}, latency},
		workload{"publish-64", []row{{"one publish at a time, 64 clients, 1/s", "1.2x the default"}}, concurrentPublishes},
		workload{"worker", []row{{"fetch of one message and a confirmed ack, 1/s", "1x the default"}}, worker})
}

func latency(c *cluster) []float64 {
	c.oneStream()
	times := make([]float64, scaled(5000))
	c.rate(len(times), 1, func(number int) {
		start := time.Now()
		must(c.js.Publish(c.ctx, "S.a", payload(number, 128)))
		times[number] = float64(time.Since(start).Microseconds())
	})
	return []float64{middle(times)}
}

func concurrentPublishes(c *cluster) []float64 {
	c.oneStream()
	return []float64{clientRate(c, 64, scaled(100_000), func(js jetstream.JetStream) jetstream.JetStream { return js },
		func(js jetstream.JetStream, number int) { must(js.Publish(c.ctx, "S.a", payload(number, 128))) })}
}

// worker empties a work queue.
func worker(c *cluster) []float64 {
	count := scaled(3000)
	must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"S.>"}, Replicas: 3, Retention: jetstream.WorkQueuePolicy}))
	c.connectToLeader("S")
	consumer := must(c.js.CreateConsumer(c.ctx, "S", jetstream.ConsumerConfig{Durable: "C", AckPolicy: jetstream.AckExplicitPolicy}))
	c.fill(count, 128, oneSubject)
	return []float64{c.rate(count, 1, func(int) { check(must(consumer.Next()).DoubleAck(c.ctx)) })}
}

// rate is like the function of that name, for a workload's one counted phase.
func (c *cluster) rate(count, workers int, step func(int)) (perSecond float64) {
	c.counted(count, func() { perSecond = rate(count, workers, step) })
	return perSecond
}
