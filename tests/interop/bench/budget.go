package main

import (
	"context"
	"fmt"
	"log"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	for _, size := range []int{128, 16 << 10} {
		workloads = append(workloads, workload{fmt.Sprint("budget-", size), []row{
			{fmt.Sprint("ten busy minutes with a budget of 256 MiB, ", size, " B: peak MiB on the largest node"), "under 256"},
			{"acknowledged messages/s", ""}}, func(c *cluster) []float64 { return budget(c, size) }})
	}
}

// budget loads 100 streams in files and ten buckets in memory, beside a subscriber that reads slowly and
// the work of keepState. Every message has an id. One
// server is down for the second quarter of the time, and then catches up.
func budget(c *cluster, size int) []float64 {
	const streams, buckets, keys = 100, 10, 100
	for _, n := range c.nodes {
		n.stop(syscall.SIGTERM)
		n.environment = []string{"GOMEMLIMIT=256MiB"}
	}
	for _, n := range c.nodes {
		c.run(n)
	}
	for _, n := range c.nodes {
		c.await(n.name+" is healthy", n.isHealthy)
	}
	c.connect(c.nodes[0])
	rate(streams, 8, func(number int) {
		must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: fmt.Sprint("S", number), Subjects: []string{fmt.Sprint("S.", number)}, Replicas: 3, MaxBytes: 16 << 20}))
	})
	rate(buckets, 1, func(number int) {
		must(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: fmt.Sprint("B", number), Replicas: 3, Storage: jetstream.MemoryStorage}))
	})
	subject := func(number int) string {
		if number%10 == 0 {
			return fmt.Sprint("$KV.B", number/10%buckets, ".", number/10/buckets%keys)
		}
		return fmt.Sprint("S.", (number+number/streams)%streams)
	}

	lasts := time.Duration(*scale * float64(10*time.Minute))
	ctx, cancel := context.WithTimeout(c.ctx, lasts)
	var group sync.WaitGroup
	defer group.Wait()
	defer cancel()
	keepState(ctx, c, &group, buckets)
	var acknowledged atomic.Int64
	for _, n := range c.nodes[:2] {
		nc := must(nats.Connect("nats://" + n.url))
		defer nc.Close()
		js := must(jetstream.New(nc, jetstream.WithPublishAsyncMaxPending(min(4096, 16<<20/size)), jetstream.WithPublishAsyncTimeout(10*time.Second),
			jetstream.WithPublishAsyncErrHandler(func(jetstream.JetStream, *nats.Msg, error) { acknowledged.Add(-1) })))
		group.Go(func() {
			for number := 0; ctx.Err() == nil; number++ {
				if _, err := js.PublishAsync(subject(number), payload(number, size), jetstream.WithMsgID(fmt.Sprint(n.name, number))); err == nil {
					acknowledged.Add(1)
				}
			}
			acknowledged.Add(-int64(js.PublishAsyncPending()))
		})
	}
	group.Go(func() { readSlowly(ctx, c.nodes[0].url) })

	peakMiB := func(n *node) float64 { return n.counter("status", "VmHWM") / 1024 }
	last := c.nodes[2]
	time.Sleep(lasts / 4)
	before := peakMiB(last)
	last.stop(syscall.SIGKILL)
	time.Sleep(lasts / 4)
	c.run(last)
	group.Wait()
	c.await(last.name+" has caught up", last.isHealthy)
	log.Printf("peaks: %.0f, %.0f and %.0f MiB", peakMiB(c.nodes[0]), peakMiB(c.nodes[1]), max(before, peakMiB(last)))
	return []float64{max(before, c.highest(peakMiB)), float64(acknowledged.Load()) / lasts.Seconds()}
}

// keepState adds what a server must remember. A bucket of 5,000 keys has 300 watchers, and one of those is
// replaced ten times a second. Each bucket in memory has a watcher, too. Twenty thousand schedules wait, and
// are replaced in turn. A hundred of them fire every second.
func keepState(ctx context.Context, c *cluster, group *sync.WaitGroup, buckets int) {
	const keys, watchers, schedules = 5000, 300, 20_000
	settings := must(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: "settings", Replicas: 3}))
	rate(keys, 16, func(number int) { must(settings.Put(c.ctx, fmt.Sprint("key.", number), payload(number, 32))) })
	must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: "T", Subjects: []string{"T.>"}, Replicas: 3, AllowMsgSchedules: true, MaxMsgsPerSubject: 1}))
	watch := func(bucket jetstream.KeyValue) jetstream.KeyWatcher {
		watcher, err := bucket.WatchAll(ctx)
		if err != nil {
			return nil
		}
		group.Go(func() {
			for range watcher.Updates() {
			}
		})
		return watcher
	}
	for number := range buckets {
		watch(must(c.js.KeyValue(c.ctx, fmt.Sprint("B", number))))
	}
	group.Go(func() {
		var running [watchers]jetstream.KeyWatcher
		for number := 0; ctx.Err() == nil; number++ {
			if old := running[number%watchers]; old != nil {
				_ = old.Stop()
			}
			running[number%watchers] = watch(settings)
			time.Sleep(100 * time.Millisecond)
		}
	})
	group.Go(func() {
		for number := 0; ctx.Err() == nil; number++ {
			message := nats.NewMsg(fmt.Sprint("T.schedule.", number%schedules))
			message.Header.Set("Nats-Schedule", "@every 1h")
			if number%schedules < 100 {
				message.Header.Set("Nats-Schedule", "@every 1s")
			}
			message.Header.Set("Nats-Schedule-Target", fmt.Sprint("T.due.", number%schedules))
			// The server that is down makes some fail.
			_, _ = c.js.PublishMsgAsync(message)
			time.Sleep(time.Millisecond)
		}
	})
}

// readSlowly subscribes to all streams' subjects, and connects again whenever the server gives up on it.
func readSlowly(ctx context.Context, address string) {
	for buffer := make([]byte, 64<<10); ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
		connection, err := net.Dial("tcp", address)
		if err != nil {
			continue
		}
		stop := context.AfterFunc(ctx, func() { connection.Close() })
		_, err = fmt.Fprint(connection, "CONNECT {\"verbose\":false}\r\nSUB S.> 1\r\n")
		for ; err == nil; time.Sleep(10 * time.Millisecond) {
			_, err = connection.Read(buffer)
		}
		stop()
		connection.Close()
	}
}
