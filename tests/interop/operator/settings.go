package main

import (
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"
)

// settingCases check the settings that limit tokens: the length of CONNECT, and allowed_algorithms.
func settingCases() (cases []testCase) {
	add := func(group, title string, d *deployment, run func(*trial)) {
		cases = append(cases, testCase{group, title, d, run})
	}
	for _, limit := range []struct {
		settings string
		length   int
	}{
		{"max_control_line: 4095", 4095}, {"max_control_line: 8192", 65536}, {"max_control_line: 70000", 70000},
		{"max_connect_line: 2000", 2000}, {"max_connect_line: 0", 65536},
	} {
		add("length", limit.settings, &deployment{name: "length", settings: limit.settings}, func(t *trial) {
			d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"))
			t.mustPush(d, "account")
			t.mustLogIn(d.apply(fmt.Sprint("line.length=", limit.length)), "user")
			longer := t.logIn("longer", d.apply(fmt.Sprint("line.length=", limit.length+1)), "user")
			t.require(longer != nil, false, "a longer line is admitted")
		})
	}
	add("length", "websocket", &deployment{name: "websocket", settings: `websocket { listen: "OTHER_ADDRESS", no_tls: true }`}, func(t *trial) {
		d := t.pushForLongUser()
		must(nats.Connect("ws://"+t.server.otherAddress, d.credentials("user"), nats.NoReconnect(), nats.Timeout(patience))).Close()
	})
	add("length", "leaf", &deployment{name: "leaf", settings: `leafnodes { listen: "OTHER_ADDRESS" }`}, func(t *trial) {
		leaf := t.connectTo(t.server.otherAddress, "leaf", t.pushForLongUser().apply(`connect.name="leaf"`), "user")
		t.record("login", fmt.Sprint("is admitted: ", leaf.flush()))
		t.require(leaf.hasEnded, false, "the leaf is refused")
	})

	add("algorithm", "deletion", currentAlgorithm, func(t *trial) {
		t.mustPush(newDocument(t.keys, accountClaims("account")), "account")
		t.record("with the legacy name", t.deleteAccount(`deletion_header.alg="ed25519"`))
		t.record("with the current name", t.deleteAccount(""))
	})
	add("algorithm", "activation", currentAlgorithm, func(t *trial) {
		link := t.linkAccounts("stream", `PRIVATE & activation_header.alg="ed25519"`)
		t.require(link.probe("with the legacy name"), false, "a message crosses")
	})
	for _, legacy := range []string{`user_header.alg="ed25519"`, `account_header.alg="ed25519"`} {
		add("algorithm", "reload with "+legacy, standard, func(t *trial) {
			own := &deployment{name: "reloading"}
			t.mustStartOwn(own)
			d, user := t.connectBeforeExpiry(legacy)
			own.settings = currentAlgorithm.settings
			t.server.reload(own)
			// nats-server closes it with or without an error.
			user.awaitEnd()
			t.record("is closed", fmt.Sprint(slices.Contains(user.take(), closedEvent)))
			t.require(t.logIn("later", d, "user") != nil, false, "the login succeeds after the reload")
		})
	}
	return cases
}

// pushForLongUser returns a user whose CONNECT has almost 64 KiB.
func (t *trial) pushForLongUser() *document {
	d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"), `user.unknown="<text*48000>"`)
	t.mustPush(d, "account")
	return d
}
