package main

import (
	"context"
	"fmt"
	"log"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

const patience = 2 * time.Minute

type server struct {
	name, file            string
	clients, routes, http string
	process               *exec.Cmd
	// Odd while the server is disturbed.
	phase atomic.Int64
	// Whether the network holds back everything between it and the other servers.
	isIsolated atomic.Bool
}

type cluster struct {
	all []*server
	// The number of ports in use.
	ports int
}

type fault struct {
	// Whether the clients of other servers must not notice it.
	isPlanned bool
	cause     func(c *cluster, victim *server, duration time.Duration)
}

var faults = map[string]fault{
	"kill":     {false, restartAfter(syscall.SIGKILL)},
	"restart":  {true, restartAfter(syscall.SIGTERM)},
	"lameduck": {true, restartAfter(syscall.SIGUSR2)},
	"stepdown": {true, (*cluster).stepDown},
	"pause": {false, func(_ *cluster, victim *server, duration time.Duration) {
		victim.disturb(duration, func() { victim.signal(syscall.SIGSTOP) }, func() { victim.signal(syscall.SIGCONT) })
	}},
	"partition": {false, func(_ *cluster, victim *server, duration time.Duration) {
		victim.disturb(duration, func() { victim.isIsolated.Store(true) }, func() { victim.isIsolated.Store(false) })
	}},
}

func restartAfter(signal syscall.Signal) func(*cluster, *server, time.Duration) {
	return func(_ *cluster, victim *server, duration time.Duration) {
		stop := func() {
			victim.signal(signal)
			if err := victim.process.Wait(); signal != syscall.SIGKILL {
				check(err)
			}
		}
		victim.disturb(duration/4, stop, victim.start)
	}
}

func await(what string, holds func() bool) {
	for deadline := time.Now().Add(patience); !holds(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(deadline) {
			log.Panicf("waited in vain until %s; the logs are in %s", what, *directory)
		}
	}
}

func (c *cluster) nextAddress() string {
	c.ports++
	return fmt.Sprint("127.0.0.1:", *firstPort+c.ports-1)
}

func newCluster(dir string) *cluster {
	c := &cluster{}
	var proxies []string
	for number := range 3 {
		name := fmt.Sprint("server-", number)
		s := &server{name: name, file: filepath.Join(dir, name), clients: c.nextAddress(), routes: c.nextAddress(), http: c.nextAddress()}
		c.all, proxies = append(c.all, s), append(proxies, c.proxy(s))
	}
	for number, s := range c.all {
		config := fmt.Sprintf("server_name: %s\nlisten: %q\nhttp: %q\njetstream { store_dir: %q }\n"+
			"lame_duck_grace_period: 1s\nlame_duck_duration: 2s\n"+
			"cluster { name: C, listen: %q, advertise: %q, no_advertise: true, routes: [\"nats://%s\"] }\n",
			s.name, s.clients, s.http, s.file, s.routes, proxies[number], strings.Join(proxies, `", "nats://`))
		check(os.WriteFile(s.file+".conf", []byte(config), 0o600))
	}
	return c
}

// start starts the servers, and creates the bucket.
func (c *cluster) start() {
	for _, s := range c.all {
		s.start()
	}
	for _, s := range c.all {
		await(s.name+" is healthy", s.isHealthy)
	}
	c.insist("the bucket exists", func(ctx context.Context, js jetstream.JetStream) error {
		_, err := js.CreateOrUpdateStream(ctx, jetstream.StreamConfig{
			Name: stream, Subjects: []string{"$KV." + bucket + ".>"}, Replicas: len(c.all), MaxMsgsPerSubject: 1,
			Discard: jetstream.DiscardNew, AllowDirect: true, AllowMsgTTL: true,
			Metadata: map[string]string{"jetwake.linearizable": "true"},
		})
		return err
	})
}

func (c *cluster) insist(what string, request func(context.Context, jetstream.JetStream) error) {
	conn := c.all[0].connect()
	defer conn.Close()
	await(what, func() bool {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		defer cancel()
		return request(ctx, must(jetstream.New(conn))) == nil
	})
}

// leader waits until all replicas of the bucket are current, and returns their leader.
func (c *cluster) leader() (leader *server) {
	c.insist("the bucket has recovered", func(ctx context.Context, js jetstream.JetStream) error {
		found, err := js.Stream(ctx, stream)
		if err != nil {
			return err
		}
		group := found.CachedInfo().Cluster
		at := slices.IndexFunc(c.all, func(s *server) bool { return s.name == group.Leader })
		if at < 0 || slices.ContainsFunc(group.Replicas, func(it *jetstream.PeerInfo) bool { return !it.Current }) {
			return fmt.Errorf("found %+v", group)
		}
		leader = c.all[at]
		return nil
	})
	return leader
}

func (c *cluster) stepDown(*server, time.Duration) {
	c.insist("the leader steps down", func(ctx context.Context, js jetstream.JetStream) error {
		_, err := js.Conn().RequestWithContext(ctx, "$JS.API.STREAM.LEADER.STEPDOWN."+stream, nil)
		return err
	})
}

func (c *cluster) close() {
	for _, s := range c.all {
		if s.process != nil {
			_ = s.process.Process.Kill()
			_ = s.process.Wait()
		}
	}
}

func (s *server) start() {
	output := must(os.OpenFile(s.file+".log", os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o600))
	defer output.Close()
	s.process = exec.Command(*program, "serve", "--until-stdin-closes", "-c", s.file+".conf")
	s.process.Stdout, s.process.Stderr = output, output
	must(s.process.StdinPipe())
	check(s.process.Start())
}

func (s *server) signal(signal syscall.Signal) {
	check(s.process.Process.Signal(signal))
}

// disturb returns once the server has recovered from a fault.
func (s *server) disturb(duration time.Duration, begin, end func()) {
	s.phase.Add(1)
	begin()
	time.Sleep(duration)
	end()
	await(s.name+" is healthy", s.isHealthy)
	s.phase.Add(1)
}

func (s *server) isHealthy() bool {
	response, err := (&http.Client{Timeout: requestTimeout}).Get("http://" + s.http + "/healthz")
	return err == nil && response.Body.Close() == nil && response.StatusCode == http.StatusOK
}

// connect returns a connection that stays with this server, and keeps no request while that is down.
func (s *server) connect() *nats.Conn {
	return must(nats.Connect(s.clients, nats.MaxReconnects(-1), nats.ReconnectWait(50*time.Millisecond),
		nats.ReconnectBufSize(-1), nats.Timeout(patience)))
}
