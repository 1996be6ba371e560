package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads, workload{"watches", []row{
		{"slowest of 24 watches after the first write that follows the leader's kill, s", "1"},
		{"the same when the leader hangs, s", "1"},
		{"missed heartbeats of those watches", "0"}}, watches})
}

// A watch follows the revisions of a bucket through one of nats.go's readers.
type watch struct {
	last atomic.Uint64
	// The revisions that it has passed over or repeated.
	faults atomic.Int64
}

func (w *watch) got(revision uint64) {
	if w.last.Swap(revision)+1 != revision {
		w.faults.Add(1)
	}
}

// watches kills or stops the leader of a bucket with watchers and ordered consumers, whose client is connected
// to another server.
func watches(c *cluster) (figures []float64) {
	var missed atomic.Int64
	for round, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		name := fmt.Sprint("B", round)
		must(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: name, Replicas: 3, History: 64}))
		c.connect(c.connectToLeader("KV_" + name))
		leader := c.awaitCurrent("KV_" + name).Cluster.Leader
		bucket := must(c.js.KeyValue(c.ctx, name))
		all := startWatches(c, bucket, &missed)
		haveReached := func(revision uint64) func() bool {
			return func() bool {
				for _, w := range all {
					if w.last.Load() < revision {
						return false
					}
				}
				return true
			}
		}
		c.await("the watches work", haveReached(must(bucket.Put(c.ctx, "key", nil))))
		for _, n := range c.nodes {
			if n.name != leader {
				continue
			}
			check(n.process.Process.Signal(signal))
			time.Sleep(20 * time.Millisecond)
			var revision uint64
			c.await("a new leader stores a message", func() bool {
				ctx, cancel := context.WithTimeout(c.ctx, 100*time.Millisecond)
				defer cancel()
				ack, err := c.js.Publish(ctx, "$KV."+name+".key", nil, jetstream.WithRetryAttempts(0))
				if err == nil {
					revision = ack.Sequence
				}
				return err == nil
			})
			stored := time.Now()
			c.await("the watches go on", haveReached(revision))
			figures = append(figures, time.Since(stored).Seconds())
			for number, w := range all {
				if w.faults.Load() > 0 {
					log.Panicf("watch %d has passed over or repeated an update", number)
				}
			}
			c.nc.Close()
			n.stop(syscall.SIGKILL)
			c.run(n)
			c.await(n.name+" is healthy", n.isHealthy)
			c.connect(n)
		}
	}
	return append(figures, float64(missed.Load()))
}

// startWatches starts twelve watchers, which use push consumers, and twelve ordered pull consumers.
func startWatches(c *cluster, bucket jetstream.KeyValue, missed *atomic.Int64) (all []*watch) {
	note := func(err error) {
		if errors.Is(err, nats.ErrConsumerNotActive) || errors.Is(err, jetstream.ErrNoHeartbeat) {
			missed.Add(1)
		}
	}
	c.nc.SetErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) { note(err) })
	for range 12 {
		pushed, pulled := new(watch), new(watch)
		watcher := must(bucket.WatchAll(c.ctx))
		go func() {
			for entry := range watcher.Updates() {
				if entry != nil {
					pushed.got(entry.Revision())
				}
			}
		}()
		consumer := must(c.js.OrderedConsumer(c.ctx, "KV_"+bucket.Bucket(), jetstream.OrderedConsumerConfig{}))
		must(consumer.Consume(func(message jetstream.Msg) { pulled.got(must(message.Metadata()).Sequence.Stream) },
			jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) { note(err) })))
		all = append(all, pushed, pulled)
	}
	return all
}
