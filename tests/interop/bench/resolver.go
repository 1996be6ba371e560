package main

import (
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func init() {
	workloads = append(workloads, workload{"resolver", []row{
		{"10,000 accounts in a full resolver, without JetStream: idle, MiB", "1x the default"},
		{"after a login to each, MiB", "1x the default"},
		{"the server's processor time for those logins, s", "1x the default"},
		{"the same with JetStream and no streams in 1,000 of them: idle, MiB", "1x the default"},
		{"after a login to each, MiB", "1x the default"},
		{"the server's processor time for those logins, s", "1x the default"}}, resolver})
}

// resolver runs its two servers at once. nats-server visits all loaded accounts whenever it loads
// another, so each takes minutes. An idle server has had one login, to an account without JetStream.
func resolver(c *cluster) []float64 {
	c.close()
	var servers [2]operatorServer
	var users [2][]credentials
	withJetStream := [2]int{0, scaled(1000)}
	for place, name := range []string{"plain", "jetstream"} {
		servers[place] = c.newOperatorServer(name, withJetStream[place] > 0)
		for number := range scaled(10_000) {
			users[place] = append(users[place], newUser(servers[place].addAccount(number < withJetStream[place])))
		}
		c.runUntilLogin(servers[place], users[place][len(users[place])-1])
	}
	var figures [2][]float64
	rate(len(servers), len(servers), func(place int) { figures[place] = c.logInToEach(servers[place], users[place]) })
	c.checkJetStream(servers[1], users[1][0])
	return append(figures[0], figures[1]...)
}

// logInToEach returns the memory before and after the logins, with no client connected, and their cost.
func (c *cluster) logInToEach(s operatorServer, users []credentials) []float64 {
	settledMemory := func() float64 {
		time.Sleep(time.Second)
		return s.memoryMiB()
	}
	idle, before := settledMemory(), s.cpuSeconds()
	for _, user := range users {
		check(c.ctx.Err())
		check(user.logIn(s.url))
	}
	cost := s.cpuSeconds() - before
	return []float64{idle, settledMemory(), cost}
}

// checkJetStream ends the run if a user's account has no JetStream.
func (c *cluster) checkJetStream(s operatorServer, user credentials) {
	nc := must(nats.Connect("nats://"+s.url, nats.UserJWT(func() (string, error) { return user.token, nil }, user.key.Sign)))
	defer nc.Close()
	must(must(jetstream.New(nc)).AccountInfo(c.ctx))
}
