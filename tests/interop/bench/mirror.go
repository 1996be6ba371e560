package main

import (
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads, workload{"mirror", []row{{"a new mirror of 1,000,000 x 256 B, messages/s", "1.5x"}}, mirror})
}

// mirror measures from the request that creates a mirror until all its replicas have every message.
func mirror(c *cluster) []float64 {
	count := scaled(1_000_000)
	c.oneStream()
	c.fill(count, 256, oneSubject)
	c.awaitCurrent("S")
	start := time.Now()
	must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "M", Mirror: &jetstream.StreamSource{Name: "S"}, Replicas: 3}))
	c.await("the mirror has every message", func() bool {
		info := c.info("M")
		return info != nil && info.State.Msgs == uint64(count)
	})
	c.awaitCurrent("M")
	return []float64{float64(count) / time.Since(start).Seconds()}
}
