package main

import (
	"context"
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

// Two targets are the ratios to nats-server with and without `sync_interval: always`.
var workloads = []workload{
	{"create", []row{
		{"streams created, one at a time, 1/s", "1x"},
		{"streams created and published to, 16 at a time, 1/s", "1x"}}, create},
	{"idle", []row{
		{"10,000 idle streams, % of a core on the busiest node", "under 0.5"},
		{"10,000 idle streams, MiB on the largest node", "under 400"},
		{"time until they serve again after a node's kill, s", ""},
		{"that node's start, s", ""}}, idle},
	{"publish-128", []row{{"pipelined publish, 128 B, messages/s", "2x and 1.2x"}},
		func(c *cluster) []float64 { return publish(c, 1_000_000, 128)[:1] }},
	{"publish-1k", []row{
		{"pipelined publish, 1 KiB, messages/s", "2x and 1x"},
		{"disk bytes per payload byte, 1 KiB", "at most 1.3"}},
		func(c *cluster) []float64 { return publish(c, 400_000, 1024) }},
	{"publish-16k", []row{
		{"pipelined publish, 16 KiB, messages/s", "1.7x"},
		{"disk bytes per payload byte, 16 KiB", "at most 1.3"},
		{"the three replicas' writes, % of the disk's rate of synced appends", "70"}}, publishLarge},
	{"publish-many", []row{{"pipelined publish to 1,000 streams, 128 B, messages/s", "0.6 of one stream"}},
		func(c *cluster) []float64 { return publishMany(c, scaled(1000), 300_000) }},
	{"shards", []row{{"pipelined publish to 64 streams, 128 B, messages/s", ""}},
		func(c *cluster) []float64 { return publishMany(c, 64, 1_000_000) }},
	{"catchup", []row{{"catchup of 2,000,000 x 256 B, MB/s", "3x the default"}}, catchup},
	{"start", []row{
		{"start with 10,000,000 messages after a kill, s", "0.5x the default"},
		{"start with 10,000,000 messages after a stop, s", "0.5x the default"},
		{"memory with 10,000,000 messages, MiB", "at most 130"}}, restart},
	{"purge", []row{{"disk used 20 s after purging 3 GB, MiB", "at most 130"}}, purge},
	{"pull-128", []row{{"pull and ack, 128 B, messages/s", "1.5x"}},
		func(c *cluster) []float64 { return pull(c, 400_000, 128) }},
	{"pull-1k", []row{{"pull and ack, 1 KiB, messages/s", "1.5x"}},
		func(c *cluster) []float64 { return pull(c, 200_000, 1024) }},
	{"ordered", []row{{"ordered read of 1,000,000 messages, messages/s", "1.2x"}}, ordered},
	{"filtered", []row{{"filtered read, one subject of 100,000, reads/s", "1x"}}, filtered},
	{"kv", []row{
		{"key-value put, 1/s", "1x"},
		{"key-value get, 1/s", "1.3x"},
		{"key-value watch until its first value, 1/s", "1x"}}, keyValue},
	{"kv-32", []row{{"key-value get, 32 clients, 1/s", "1.3x"}}, concurrentGets},
	{"core", []row{
		{"core publish to another node, 128 B, messages/s", "1x"},
		{"core request to another node, one at a time, 1/s", "1x"}}, core},
	{"connections", []row{{"10,000 idle connections, MiB of their server", "below 1x"}}, idleConnections},
}

// noise is larger than any compressor's window, so that payloads from it do not compress.
var noise = func() []byte {
	bytes := make([]byte, 32<<20)
	must(rand.Read(bytes))
	return bytes
}()

func payload(number, size int) []byte {
	start := number * size % (len(noise) - size)
	return noise[start : start+size]
}

// rate calls step with each number below count, from so many goroutines, and returns the calls per second.
func rate(count, workers int, step func(int)) float64 {
	var next atomic.Int64
	var group sync.WaitGroup
	failures := make(chan any, workers)
	start := time.Now()
	for range workers {
		group.Go(func() {
			defer func() {
				if cause := recover(); cause != nil {
					failures <- cause
				}
			}()
			for number := int(next.Add(1)) - 1; number < count && len(failures) == 0; number = int(next.Add(1)) - 1 {
				step(number)
			}
		})
	}
	group.Wait()
	if len(failures) > 0 {
		panic(<-failures)
	}
	return float64(count) / time.Since(start).Seconds()
}

// createStream creates a stream that captures NAME.>.
func (c *cluster) createStream(name string) {
	must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: name, Subjects: []string{name + ".>"}, Replicas: 3}))
}

// oneStream creates the stream S, connects to its leader, and returns one of its followers.
func (c *cluster) oneStream() *node {
	c.createStream("S")
	return c.connectToLeader("S")
}

// fill publishes with up to 4,096 messages or 8 MiB in flight, and returns the acks per second.
func (c *cluster) fill(count, size int, subject func(int) string) float64 {
	var failure atomic.Pointer[error]
	js := must(jetstream.New(c.nc,
		jetstream.WithPublishAsyncMaxPending(min(4096, 8<<20/size)),
		jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) { failure.Store(&err) })))
	defer js.CleanupPublisher()
	patience := jetstream.WithStallWait(time.Minute)
	start := time.Now()
	for number := 0; number < count && failure.Load() == nil; number++ {
		must(js.PublishAsync(subject(number), payload(number, size), patience))
	}
	select {
	case <-js.PublishAsyncComplete():
	case <-time.After(time.Minute):
		panic(fmt.Sprint(js.PublishAsyncPending(), " publishes got no answer"))
	}
	if err := failure.Load(); err != nil {
		panic(*err)
	}
	return float64(count) / time.Since(start).Seconds()
}

func oneSubject(int) string { return "S.a" }

func create(c *cluster) []float64 {
	single := rate(scaled(200), 1, func(number int) { c.createStream(fmt.Sprint("A", number)) })
	return []float64{single, rate(scaled(500), 16, func(number int) {
		name := fmt.Sprint("B", number)
		c.createStream(name)
		must(c.js.Publish(c.ctx, name+".a", payload(number, 128)))
	})}
}

func idle(c *cluster) []float64 {
	const measured = 20 * time.Second
	count := scaled(10_000)
	rate(count, 16, func(number int) { c.createStream(fmt.Sprint("S", number)) })
	// Many groups have slower heartbeats, and take longer to fall asleep.
	time.Sleep(time.Duration(15+count/2500) * time.Second)
	before := map[*node]float64{}
	for _, n := range c.nodes {
		before[n] = n.cpuSeconds()
	}
	time.Sleep(measured)
	cpu := c.highest(func(n *node) float64 { return (n.cpuSeconds() - before[n]) / measured.Seconds() * 100 })
	memory := c.highest((*node).memoryMiB)
	// A sample of the streams must work, also without the last node, and again after its return.
	sample := func() {
		rate(min(count, 100), 4, func(number int) {
			c.await("a stream stores a message", func() bool {
				ctx, cancel := context.WithTimeout(c.ctx, time.Second)
				defer cancel()
				_, err := c.js.Publish(ctx, fmt.Sprint("S", number*count/min(count, 100), ".a"), nil)
				return err == nil
			})
		})
	}
	c.connect(c.nodes[0])
	sample()
	last, killed := c.nodes[len(c.nodes)-1], time.Now()
	last.stop(syscall.SIGKILL)
	sample()
	failover, started := time.Since(killed).Seconds(), time.Now()
	c.run(last)
	c.await(last.name+" is healthy", last.isHealthy)
	sample()
	return []float64{cpu, memory, failover, time.Since(started).Seconds()}
}

// publish returns the messages per second, and the bytes that a replica writes per payload byte.
func publish(c *cluster, count, size int) []float64 {
	count = scaled(count)
	c.oneStream()
	before := c.written()
	var perSecond float64
	c.counted(count, func() { perSecond = c.fill(count, size, oneSubject) })
	c.awaitCurrent("S")
	// Background work, such as compaction, also counts.
	time.Sleep(3 * time.Second)
	return []float64{perSecond, (c.written() - before) / 3 / float64(count*size)}
}

func publishLarge(c *cluster) []float64 {
	const size, block = 16 << 10, 256 << 10
	file := must(os.Create(filepath.Join(c.dir, "appends")))
	appends := rate(scaled(2000), 1, func(number int) {
		must(file.Write(payload(number, block)))
		check(syscall.Fdatasync(int(file.Fd())))
	})
	check(file.Close())
	check(os.Remove(file.Name()))
	figures := publish(c, 40_000, size)
	return append(figures, 100*3*figures[0]*size/(appends*block))
}

func publishMany(c *cluster, streams, messages int) []float64 {
	subjects := make([]string, streams)
	rate(len(subjects), 16, func(number int) {
		c.createStream(fmt.Sprint("S", number))
		subjects[number] = fmt.Sprint("S", number, ".a")
		must(c.js.Publish(c.ctx, subjects[number], nil))
	})
	count, perSecond := scaled(messages), 0.0
	c.counted(count, func() {
		perSecond = c.fill(count, 128, func(number int) string { return subjects[number%len(subjects)] })
	})
	return []float64{perSecond}
}

// secondsToStart starts a node, and waits until it is healthy and its replica of S is current.
func (c *cluster) secondsToStart(n *node) float64 {
	start := time.Now()
	c.run(n)
	c.await(n.name+" is healthy", n.isHealthy)
	c.awaitCurrent("S")
	return time.Since(start).Seconds()
}

// stopFollower stops a node, and waits until the others have a meta leader.
func (c *cluster) stopFollower(follower *node, signal syscall.Signal) {
	follower.stop(signal)
	// A leader that was killed is missed only after an election timeout.
	time.Sleep(10 * time.Second)
	for _, n := range c.nodes {
		if n != follower {
			c.await(n.name+" is healthy", n.isHealthy)
		}
	}
}

func catchup(c *cluster) []float64 {
	count := scaled(2_000_000)
	follower := c.oneStream()
	c.stopFollower(follower, syscall.SIGTERM)
	c.fill(count, 256, oneSubject)
	return []float64{float64(count) * 256 / 1e6 / c.secondsToStart(follower)}
}

func restart(c *cluster) (figures []float64) {
	follower := c.oneStream()
	c.fill(scaled(10_000_000), 128, oneSubject)
	c.awaitCurrent("S")
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		c.stopFollower(follower, signal)
		figures = append(figures, c.secondsToStart(follower))
	}
	return append(figures, follower.memoryMiB())
}

func purge(c *cluster) []float64 {
	const size = 16 << 10
	c.oneStream()
	c.fill(scaled(3_000_000_000/size), size, oneSubject)
	check(must(c.js.Stream(c.ctx, "S")).Purge(c.ctx))
	time.Sleep(20 * time.Second)
	return []float64{c.highest((*node).diskMiB)}
}

// consume passes a consumer's next messages to handle.
func (c *cluster) consume(consumer jetstream.Consumer, count int, handle func(jetstream.Msg)) {
	messages := must(consumer.Messages(jetstream.PullMaxMessages(2000)))
	defer messages.Stop()
	limit := jetstream.NextContext(c.ctx)
	for range count {
		handle(must(messages.Next(limit)))
	}
}

func pull(c *cluster, count, size int) []float64 {
	count = scaled(count)
	c.oneStream()
	c.fill(count, size, oneSubject)
	config := jetstream.ConsumerConfig{Durable: "C", AckPolicy: jetstream.AckExplicitPolicy, MaxAckPending: 20_000}
	leader := must(c.js.CreateConsumer(c.ctx, "S", config)).CachedInfo().Cluster.Leader
	for _, n := range c.nodes {
		if n.name == leader {
			c.connect(n)
		}
	}
	consumer := must(c.js.Consumer(c.ctx, "S", "C"))
	start := time.Now()
	c.consume(consumer, count, func(message jetstream.Msg) { check(message.Ack()) })
	c.await("all acks are stored", func() bool { return must(consumer.Info(c.ctx)).AckFloor.Stream == uint64(count) })
	return []float64{float64(count) / time.Since(start).Seconds()}
}

func (c *cluster) readInOrder(count int, filters ...string) {
	config := jetstream.OrderedConsumerConfig{FilterSubjects: filters}
	c.consume(must(c.js.OrderedConsumer(c.ctx, "S", config)), count, func(jetstream.Msg) {})
}

func ordered(c *cluster) []float64 {
	count := scaled(1_000_000)
	c.oneStream()
	c.fill(count, 128, oneSubject)
	return []float64{float64(count) * rate(1, 1, func(int) { c.readInOrder(count) })}
}

func filtered(c *cluster) []float64 {
	const perSubject = 10
	subjects := scaled(100_000)
	subject := func(number int) string { return fmt.Sprint("S.", number%subjects) }
	c.oneStream()
	c.fill(subjects*perSubject, 128, subject)
	return []float64{rate(scaled(300), 1, func(number int) { c.readInOrder(perSubject, subject(number*331)) })}
}

func keyValue(c *cluster) []float64 {
	must(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: "B", Replicas: 3}))
	c.connectToLeader("KV_B")
	bucket := must(c.js.KeyValue(c.ctx, "B"))
	keys := scaled(5000)
	key := func(number int) string { return fmt.Sprint("k", number%keys) }
	puts := rate(keys, 1, func(number int) { must(bucket.Put(c.ctx, key(number), payload(number, 128))) })
	c.awaitCurrent("KV_B")
	gets := rate(4*keys, 1, func(number int) { must(bucket.Get(c.ctx, key(number))) })
	watches := rate(scaled(300), 1, func(number int) {
		watcher := must(bucket.Watch(c.ctx, key(number)))
		if <-watcher.Updates() == nil {
			panic("a watch began without its key's value")
		}
		check(watcher.Stop())
	})
	return []float64{puts, gets, watches}
}
