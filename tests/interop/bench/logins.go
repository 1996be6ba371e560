package main

func init() {
	workloads = append(workloads, workload{"logins", []row{
		{"logins with a user JWT and a nonce signature, one at a time, 1/s", "1x the default"},
		{"the same, 16 at a time, 1/s", "1x the default"},
		{"the server's processor time for each of those, µs", "1x the default"}}, logins})
}

// logins uses each JWT once, so that a cache of verified tokens cannot help.
func logins(c *cluster) []float64 {
	c.close()
	s := c.newOperatorServer("single", false)
	account := s.addAccount(false)
	c.runUntilLogin(s, newUser(account))
	measure := func(count, clients int) (perSecond, microseconds float64) {
		users := make([]credentials, count)
		for number := range users {
			users[number] = newUser(account)
		}
		before := s.cpuSeconds()
		perSecond = rate(count, clients, func(number int) { check(users[number].logIn(s.url)) })
		return perSecond, (s.cpuSeconds() - before) * 1e6 / float64(count)
	}
	alone, _ := measure(scaled(3000), 1)
	together, cost := measure(scaled(6000), 16)
	return []float64{alone, together, cost}
}
