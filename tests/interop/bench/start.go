package main

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads, workload{"ready", []row{
		{"single server, from its start to a JetStream response, empty directory, ms", "under 1x"},
		{"single server, from its start to a stored message, after a restart, ms", "under 1x"}}, start},
		workload{"large", []row{
			{"one replica with 10,000,000 small messages: start, s", ""},
			{"memory after that start, MiB", ""},
			{"with 100,000,000: start, s", "as with a tenth"},
			{"memory after that start, MiB", "as with a tenth"},
			{"time to count the second half of one of their 100 subjects, s", ""}}, large})
}

// start times `jetwake serve` or nats-server as a single server, as a test suite starts one. The
// cluster of the run is stopped first. Each figure is the median of eleven starts.
func start(c *cluster) []float64 {
	c.close()
	var fresh, again []float64
	for round := range 11 {
		n := c.singleServer(fmt.Sprint("single", round))
		fresh = append(fresh, c.timeStart(n, func() error {
			_, err := c.js.AccountInfo(c.ctx)
			return err
		}))
		must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "S"}))
		must(c.js.Publish(c.ctx, "S", nil))
		c.nc.Close()
		n.stop(syscall.SIGTERM)

		again = append(again, c.timeStart(n, func() error {
			_, err := c.js.Publish(c.ctx, "S", nil, jetstream.WithRetryAttempts(0))
			return err
		}))
		c.close()
	}
	return []float64{middle(fresh), middle(again)}
}

// large restarts the only replica of a growing stream, whose messages differ in subject and size.
func large(c *cluster) (figures []float64) {
	stream := must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"S.>"}, AllowBatchPublish: true}))
	leader := c.nodes[slices.IndexFunc(c.nodes, func(n *node) bool { return n.name == stream.CachedInfo().Cluster.Leader })]
	subjects := make([]string, 100)
	for number := range subjects {
		subjects[number] = fmt.Sprint("S.", number)
	}
	stored, wanted := 0, uint64(0)
	total := 10 * max(2, scaled(10_000_000))
	for _, count := range []int{total / 10, total} {
		c.connect(leader)
		c.publishBatch(count-stored, func(number int) (string, []byte) {
			subject := rand.IntN(len(subjects))
			if subject == 7 && stored+number > total/2 {
				wanted++
			}
			return subjects[subject], payload(number, rand.IntN(32))
		})
		stored = count
		c.stopFollower(leader, syscall.SIGTERM)
		began := time.Now()
		c.run(leader)
		c.await(leader.name+" is healthy", leader.isHealthy)
		c.connect(leader)
		c.await("S has all messages", func() bool { info := c.info("S"); return info != nil && info.State.Msgs == uint64(stored) })
		figures = append(figures, time.Since(began).Seconds(), leader.memoryMiB())
	}
	began := time.Now()
	config := jetstream.ConsumerConfig{Durable: "C", FilterSubject: "S.7", DeliverPolicy: jetstream.DeliverByStartSequencePolicy, OptStartSeq: uint64(total/2 + 1)}
	if pending := must(c.js.CreateConsumer(c.ctx, "S", config)).CachedInfo().NumPending; pending != wanted {
		panic(fmt.Sprint("the consumer has ", pending, " of ", wanted, " messages"))
	}
	return append(figures, time.Since(began).Seconds())
}

// timeStart runs a server, and returns the milliseconds until a request of a new client succeeds.
func (c *cluster) timeStart(n *node, request func() error) float64 {
	began := time.Now()
	c.run(n)
	for c.nc = nil; ; time.Sleep(200 * time.Microsecond) {
		check(c.ctx.Err())
		if c.nc == nil {
			if c.nc, _ = nats.Connect("nats://" + n.url); c.nc == nil {
				continue
			}
			c.js = must(jetstream.New(c.nc))
		}
		if request() == nil {
			return time.Since(began).Seconds() * 1000
		}
	}
}
