package main

import (
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// In these workloads, each client waits for one operation before it begins the next.
func init() {
	workloads = append(workloads,
		workload{"latency", []row{
			{"one publish at a time, median µs", "the default and one fsync"},
			{"the same, 99th percentile", "1.5x the default"},
			{"one fsync of that disk, without -fsync, µs", ""}}, latency},
		workload{"after-bulk", []row{{"one publish at a time just after a bulk load, 99th percentile µs", "1.5x the default"}}, afterBulk},
		workload{"publish-64", []row{{"one publish at a time, 64 clients, 1/s", "1x the default"}}, concurrentPublishes},
		workload{"worker", []row{{"fetch of one message and a confirmed ack, 1/s", "1x the default"}}, func(c *cluster) []float64 { return workers(c, 1, 3000) }},
		workload{"workers-16", []row{{"the same with 16 workers, 1/s", "1x the default"}}, func(c *cluster) []float64 { return workers(c, 16, 20_000) }})
}

func latency(c *cluster) []float64 {
	c.oneStream()
	return append(c.publishTimes(), 1e6/c.fsyncRate())
}

// afterBulk publishes while the servers still index and verify 512 MiB, and free half of that.
func afterBulk(c *cluster) []float64 {
	c.oneStream()
	count := scaled(32_768)
	c.fill(count, 16<<10, oneSubject)
	check(must(c.js.Stream(c.ctx, "S")).Purge(c.ctx, jetstream.WithPurgeKeep(uint64(count/2))))
	return c.publishTimes()[1:]
}

// publishTimes returns the median and the 99th percentile of single publishes to the stream S.
func (c *cluster) publishTimes() []float64 {
	times := make([]float64, scaled(5000))
	c.rate(len(times), 1, func(number int) {
		start := time.Now()
		must(c.js.Publish(c.ctx, "S.a", payload(number, 128)))
		times[number] = float64(time.Since(start).Microseconds())
	})
	slices.Sort(times)
	return []float64{times[len(times)/2], times[len(times)*99/100]}
}

func concurrentPublishes(c *cluster) []float64 {
	c.oneStream()
	return []float64{clientRate(c, 64, scaled(100_000), func(js jetstream.JetStream) jetstream.JetStream { return js },
		func(js jetstream.JetStream, number int) { must(js.Publish(c.ctx, "S.a", payload(number, 128))) })}
}

// workers empties a work queue.
func workers(c *cluster, workers, jobs int) []float64 {
	count := scaled(jobs)
	must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"S.>"}, Replicas: 3, Retention: jetstream.WorkQueuePolicy}))
	c.connectToLeader("S")
	consumer := must(c.js.CreateConsumer(c.ctx, "S", jetstream.ConsumerConfig{Durable: "C", AckPolicy: jetstream.AckExplicitPolicy}))
	c.fill(count, 128, oneSubject)
	c.await("the consumer responds", func() bool { _, err := consumer.Info(c.ctx); return err == nil })
	return []float64{c.rate(count, workers, func(int) { check(must(consumer.Next()).DoubleAck(c.ctx)) })}
}

// rate is like the function of that name, for a workload's one counted phase.
func (c *cluster) rate(count, workers int, step func(int)) (perSecond float64) {
	c.counted(count, func() { perSecond = rate(count, workers, step) })
	return perSecond
}
