package main

import (
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads, workload{"single", []row{
		{"single server, one at a time: publish to memory, 1/s", "1x the default"},
		{"key-value get, 1/s", "1x the default"},
		{"publish to a file, µs", "the default and one fsync"},
		{"key-value put, µs", "the default and one fsync"},
		{"one fsync of that disk, without -fsync, µs", ""}}, single})
}

// singleServer configures a server without a cluster, and does not start it.
func (c *cluster) singleServer(name string) *node {
	n := &node{name: name, url: freeAddresses(1)[0], data: filepath.Join(c.dir, name)}
	n.arguments = c.serverCommand(name, fmt.Sprintf("listen: %q\n%s", n.url, c.jetStreamBlock(n)))
	c.nodes = append(c.nodes, n)
	return n
}

// single replaces the cluster of the run with one server.
func single(c *cluster) []float64 {
	c.close()
	n := c.singleServer("single")
	c.run(n)
	c.connect(n)
	c.await("JetStream responds", func() bool { _, err := c.js.AccountInfo(c.ctx); return err == nil })
	count := scaled(20_000)
	publishes := func(name string, storage jetstream.StorageType) float64 {
		must(c.js.CreateStream(c.ctx, jetstream.StreamConfig{Name: name, Storage: storage}))
		return rate(count, 1, func(number int) { must(c.js.Publish(c.ctx, name, payload(number, 128))) })
	}
	toMemory, toFile := publishes("M", jetstream.MemoryStorage), publishes("F", jetstream.FileStorage)
	bucket := must(c.js.CreateKeyValue(c.ctx, jetstream.KeyValueConfig{Bucket: "B"}))
	puts := rate(count, 1, func(number int) { must(bucket.Put(c.ctx, fmt.Sprint("k", number), payload(number, 128))) })
	gets := rate(count, 1, func(number int) { must(bucket.Get(c.ctx, fmt.Sprint("k", number))) })
	return []float64{toMemory, gets, 1e6 / toFile, 1e6 / puts, 1e6 / c.fsyncRate()}
}

// fsyncRate overwrites a few bytes of a file, and fsyncs it each time.
func (c *cluster) fsyncRate() float64 {
	file := must(os.Create(filepath.Join(c.dir, "fsyncs")))
	defer file.Close()
	return rate(1000, 1, func(number int) {
		must(file.WriteAt(payload(number, 128), 0))
		check(syscall.Fdatasync(int(file.Fd())))
	})
}
