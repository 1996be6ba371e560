package main

import (
	"context"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type system string

const (
	// Three servers that run `jetwake serve`.
	jetwake system = "jetwake"
	// The same with the program of -baseline.
	baseline system = "baseline"
	// Three nats-servers that fsync every write.
	natsAlways system = "always"
	// Three nats-servers with the default, which acknowledges before the fsync.
	natsDefault system = "default"
)

var systems = []system{jetwake, baseline, natsAlways, natsDefault, kafkaFlush, kafkaDefault}

// A node is one process.
type node struct {
	name, data, url, health string
	arguments, environment  []string
	process                 *exec.Cmd
	// The file behind the data directory, if that is a volume.
	image string
}

// A cluster is three nodes that store streams, and a client.
type cluster struct {
	system system
	dir    string
	ctx    context.Context
	nodes  []*node
	nc     *nats.Conn
	js     jetstream.JetStream
	// The jetwake program.
	program string
	// The result of counted.
	counts []float64
}

// freeAddresses returns distinct loopback addresses that nothing listens on.
func freeAddresses(count int) (addresses []string) {
	for range count {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		defer listener.Close()
		addresses = append(addresses, listener.Addr().String())
	}
	return addresses
}

func (c *cluster) start() {
	if c.system.isKafka() {
		c.startKafka()
		return
	}
	free := freeAddresses(9)
	clients, peers, monitors := free[0:3], free[3:6], free[6:9]
	var routes []string
	for _, peer := range peers {
		routes = append(routes, distant(c.ctx, peer))
	}
	for i := range 3 {
		n := &node{name: fmt.Sprint("n", i+1), url: clients[i], health: "http://" + monitors[i] + "/healthz"}
		n.data = filepath.Join(c.dir, n.name)
		if *countLosses {
			n.createVolume()
		}
		n.arguments = c.serverCommand(n.name, fmt.Sprintf(
			"server_name: %s\nlisten: %q\nhttp: %q\n%s"+
				"cluster { name: C, listen: %q, advertise: %q, routes: [\"nats://%s\", \"nats://%s\", \"nats://%s\"] }\n",
			n.name, clients[i], monitors[i], c.jetStreamBlock(n), peers[i], routes[i], routes[0], routes[1], routes[2]))
		c.nodes = append(c.nodes, n)
		c.run(n)
	}
	for _, n := range c.nodes {
		c.await(n.name+" is healthy", n.isHealthy)
	}
	c.connect(c.nodes[0])
	c.await("a stream with three replicas can be created", func() bool {
		ctx, cancel := context.WithTimeout(c.ctx, 5*time.Second)
		defer cancel()
		_, err := c.js.CreateStream(ctx, jetstream.StreamConfig{Name: "PROBE", Replicas: 3})
		return err == nil && c.js.DeleteStream(ctx, "PROBE") == nil
	})
}

func (c *cluster) configFile(name, config string) string {
	file := filepath.Join(c.dir, name+".conf")
	check(os.WriteFile(file, []byte(config), 0o600))
	return file
}

// serverCommand is the command of `jetwake serve` or nats-server with this configuration.
func (c *cluster) serverCommand(name, config string) []string {
	if c.system == jetwake {
		return []string{c.program, "serve", "-c", c.configFile(name, config)}
	}
	return []string{*serverProgram, "-c", c.configFile(name, config)}
}

func (c *cluster) jetStreamBlock(n *node) string {
	sync := map[system]string{natsAlways: ", sync_interval: always"}[c.system]
	return fmt.Sprintf("jetstream { store_dir: %q%s }\n", n.data, sync)
}

func (c *cluster) run(n *node) {
	log := must(os.OpenFile(filepath.Join(c.dir, n.name+".log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600))
	defer log.Close()
	command := withSlowDisk(n.arguments)
	process := exec.Command(command[0], command[1:]...)
	process.Env = append(os.Environ(), n.environment...)
	process.Stdout, process.Stderr = log, log
	process.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	check(process.Start())
	n.process = process
}

// stop sends a signal, and waits until the process has ended.
func (n *node) stop(signal syscall.Signal) {
	if n.process != nil {
		_ = n.process.Process.Signal(signal)
		_ = n.process.Wait()
		n.process = nil
	}
}

// close ends all processes and deletes their data, but not their logs.
func (c *cluster) close() {
	if c.nc != nil {
		c.nc.Close()
	}
	for _, n := range c.nodes {
		n.stop(syscall.SIGKILL)
		n.removeVolume()
		_ = os.RemoveAll(n.data)
	}
}

// connect replaces the client's connection by one to this node.
func (c *cluster) connect(n *node) {
	if c.nc != nil {
		c.nc.Close()
	}
	c.await("the server accepts clients", func() bool {
		c.nc, _ = nats.Connect("nats://" + n.url)
		return c.nc != nil
	})
	c.js = must(jetstream.New(c.nc))
}

// await polls a condition until the run's time limit.
func (c *cluster) await(what string, condition func() bool) {
	for !condition() {
		if c.ctx.Err() != nil {
			panic("timed out before " + what)
		}
		time.Sleep(20 * time.Millisecond)
	}
}

func (n *node) isHealthy() bool {
	response, err := (&http.Client{Timeout: 5 * time.Second}).Get(n.health)
	if err != nil {
		return false
	}
	defer response.Body.Close()
	return response.StatusCode == http.StatusOK
}

// info returns a stream's info, or nil if no leader answers promptly.
func (c *cluster) info(name string) *jetstream.StreamInfo {
	ctx, cancel := context.WithTimeout(c.ctx, time.Second)
	defer cancel()
	stream, err := c.js.Stream(ctx, name)
	if err != nil || stream.CachedInfo().Cluster == nil || stream.CachedInfo().Cluster.Leader == "" {
		return nil
	}
	return stream.CachedInfo()
}

// awaitCurrent waits until both followers of a stream are current, and returns its info.
func (c *cluster) awaitCurrent(name string) (info *jetstream.StreamInfo) {
	c.await("the replicas of "+name+" are current", func() bool {
		if info = c.info(name); info == nil || len(info.Cluster.Replicas) != 2 {
			return false
		}
		one, other := info.Cluster.Replicas[0], info.Cluster.Replicas[1]
		return one.Current && other.Current && one.Lag+other.Lag == 0
	})
	return info
}

// connectToLeader connects the client to a stream's leader, and returns one of its followers.
func (c *cluster) connectToLeader(name string) (follower *node) {
	leader := c.awaitCurrent(name).Cluster.Leader
	for _, n := range c.nodes {
		if n.name == leader {
			c.connect(n)
		} else {
			follower = n
		}
	}
	return follower
}

// counter reads a number from a "NAME: VALUE" file of the process.
func (n *node) counter(file, name string) float64 {
	return counter(fmt.Sprintf("/proc/%d/%s", n.process.Process.Pid, file), name)
}

// tasks are the directories of the process's threads.
func (n *node) tasks() []string {
	return must(filepath.Glob(fmt.Sprintf("/proc/%d/task/*", n.process.Process.Pid)))
}

func counter(file, name string) float64 {
	text := string(must(os.ReadFile(file)))
	_, rest, _ := strings.Cut(text, "\n"+name+":")
	return must(strconv.ParseFloat(strings.Fields(rest)[0], 64))
}

func (n *node) memoryMiB() float64 { return n.counter("status", "VmRSS") / 1024 }

func (n *node) cpuSeconds() float64 {
	return cpuSeconds(fmt.Sprintf("/proc/%d/stat", n.process.Process.Pid))
}

// busiestThread returns the seconds of the busiest thread of any node, its percentage of its process,
// and the seconds of all nodes.
func (c *cluster) busiestThread() []float64 {
	var most, share, total float64
	for _, n := range c.nodes {
		if n.process == nil {
			continue
		}
		total += n.cpuSeconds()
		for _, task := range n.tasks() {
			if seconds := cpuSeconds(task + "/stat"); seconds > most {
				most, share = seconds, 100*seconds/n.cpuSeconds()
			}
		}
	}
	return []float64{most, share, total}
}

// cpuSeconds reads the user and system time from a stat file, where Linux counts it in hundredths.
func cpuSeconds(file string) float64 {
	text := string(must(os.ReadFile(file)))
	fields := strings.Fields(text[strings.LastIndex(text, ")")+1:])
	return (must(strconv.ParseFloat(fields[11], 64)) + must(strconv.ParseFloat(fields[12], 64))) / 100
}

// diskMiB is the space that the node's files occupy.
func (n *node) diskMiB() (size float64) {
	_ = filepath.Walk(n.data, func(_ string, info fs.FileInfo, err error) error {
		if err == nil {
			size += float64(info.Sys().(*syscall.Stat_t).Blocks) * 512 / (1 << 20)
		}
		return nil
	})
	return size
}

// written is the bytes that all nodes have sent to the disk.
func (c *cluster) written() (bytes float64) {
	for _, n := range c.nodes {
		bytes += n.counter("io", "write_bytes")
	}
	return bytes
}

// highest is the largest of a figure over the nodes.
func (c *cluster) highest(figure func(*node) float64) (most float64) {
	for _, n := range c.nodes {
		most = max(most, figure(n))
	}
	return most
}
