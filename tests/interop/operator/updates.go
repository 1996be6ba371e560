package main

import (
	"fmt"
	"slices"
	"strings"
)

// Changes to an account that has open connections. A part before " => " is in force when they log in.
var accountUpdates = []string{
	`account.name="renamed"`, `account.iss="<O:signer>"`, `account.iat=<now-1000> & account.nats.revocations.<U:plain>=<now+0>`,
	`account.exp=<now+3600>`, `account.nats.signing_keys=["<U:invalid>"] & account.nats.revocations.*=<now+0>`,
	// Revocations.
	`account.nats.revocations.<U:plain>=<now-1000>`, `account.nats.revocations.<U:plain>=<now-1001>`,
	`account.nats.revocations.<U:scoped>=<now+0>`, `account.nats.revocations.<U:bearer>=<now+0>`,
	`account.nats.revocations.*=<now-1000>`, `account.nats.revocations.*=<now-1001>`,
	`signed.iat=<now-10> => account.nats.revocations.*=<now-500>`, `plain.iat= => account.nats.revocations.<U:plain>=1`,
	// Signing keys and scopes.
	`account.nats.strict_signing_key_usage=true`,
	`account.iat=<now-1001> & account.nats.revocations.*=<now+0>`, `account.iss="<O:stranger>" & account.nats.revocations.*=<now+0>`,
	`account.nats.signing_keys=[]`, `account_scope=`, `account.nats.signing_keys=["<A:account-signer>","<A:added>"]`,
	`account.nats.signing_keys=["<A:replacement>"]`, `account_scope= & account.nats.signing_keys=["<A:account-signer>","<A:account-scoped>"]`,
	`account.nats.signing_keys=[{"kind":"user_scope","key":"<A:account-signer>"}]`,
	`template.pub.deny=["a.x"]`, `template.subs=50`, `account_scope.role="other"`, `account_scope.description="changed"`,
	// nsc writes these defaults at its first edit after it has created a scope.
	`account_scope.template={} => account_scope.template={"pub":{},"sub":{},"subs":-1,"data":-1,"payload":-1} & account_scope.description=""`,
	`template.pub.allow=["t.{{account-tag(region)}}"] => account.nats.tags=["region:red"]`,
	// Default permissions.
	`account.nats.default_permissions.pub.deny=["a.x"]`, `account.nats.default_permissions.sub.deny=["a.x"]`,
	`account.nats.default_permissions.sub.allow=["b.x"]`, `account.nats.default_permissions.sub.deny=["a.y"]`,
	`account.nats.default_permissions.pub.allow=["b.x"] => account.nats.default_permissions=`,
	`account.nats.default_permissions.pub.allow=["b.x"] => account.nats.default_permissions.pub.allow=["a.*"]`,
	// Limits.
	`account.nats.limits.conn=5`, `account.nats.limits.conn=3`, `account.nats.limits.conn=0`,
	`account.nats.limits.conn=5 => account.nats.limits.conn=7`,
	`account.nats.limits.payload=64`, `account.nats.limits.payload=64 => account.nats.limits.payload=128`,
	`account.nats.limits.subs=5`, `account.nats.limits.subs=2`, `account.nats.limits.subs=4 => account.nats.limits.subs=-1`,
	`account.nats.limits.disallow_bearer=true`,
}

// Such changes after which a deliberate difference decides the fate of one user.
var deliberateUpdates = []struct {
	rule                deliberateDifference
	changes, part, fate string
}{
	{uncoveredUser, `plain.iat= => account.nats.revocations.<U:stranger>=1`, "plain", "open"},
	{scopedBearer, `template.bearer_token=true => account.nats.limits.disallow_bearer=true`, "scoped", authorizationViolation},
}

// Changes to a request for the deletion of an account that has open connections.
var deletions = []string{
	`deletion.iss="<O:operator>"`, `deletion.iss="<O:signer>" & deletion.sub="<O:signer>"`, `deletion.iss="<O:signer>"`,
	`deletion.iss="<O:stranger>" & deletion.sub="<O:stranger>"`, `deletion.iss="<A:account>" & deletion.sub="<A:account>"`,
	`deletion_signing.by="<O:stranger>"`, `deletion.nats.accounts=["<A:unknown>"]`, `deletion.nats.accounts=["<A:account>","acme"]`,
	`deletion.nats.accounts=[]`, `deletion.nats.accounts=`, `deletion.nats.accounts="<A:account>"`,
	`deletion.nats.accounts= & deletion.nats.ACCOUNTS=["<A:account>"]`, `deletion.nats.accounts=["<A:account>","<A:zero>"]`,
	`deletion.nats.accounts=["<A:account>",null]`,
	// Times. The account's iat is <now-1000>.
	`deletion.exp=<now-1>`, `deletion.exp=<now+3600>`, `deletion.exp=-1`, `deletion.nbf=<now+3600>`, `deletion.nbf=<now-1>`,
	`deletion.iat=<now-1001>`, `deletion.iat=<now-1000>`, `deletion.iat=`,
	// The format.
	`deletion.nats.type="generic"`, `deletion.nats.type="other"`, `deletion.nats.type="operator"`, `deletion.nats.type="activation"`,
	`deletion.nats.type="server"`, `deletion.nats.version=3`, `deletion.nats.version=`, `deletion.nats.version= & deletion_signing.bare=true`,
	`deletion_signing.v1=true`, `deletion_signing.v1=true & deletion_signing.bare=false`, `deletion_header.crit=["a"]`,
}

// The users with open connections, from the oldest, and the subjects to which each subscribes.
var openUsers = []struct{ part, subjects string }{
	{"plain", "a.*"}, {"signed", "a.x a.y b.x"}, {"scoped", "a.x"}, {"bearer", "a.x a.y b.x"}, {"restricted", "a.*"},
}

// splitUpdate returns the changes that are in force at first, and those of the update.
func splitUpdate(changes string) (first, update string) {
	if first, update, isSplit := strings.Cut(changes, " => "); isSplit {
		return first, update
	}
	return "", changes
}

func updateCases() (cases []testCase) {
	for _, changes := range accountUpdates {
		cases = append(cases, testCase{"update", changes, standard, func(t *trial) {
			first, update := splitUpdate(abbreviations.Replace(changes))
			d, clients := t.openConnections(first)
			t.record("push", t.pushUpdate(d, "account", update, clients...))
			// nats-server closes in the background for this limit alone, so a PONG can overtake the end.
			if fmt.Sprint(d.get("account.nats.limits.subs")) == "2" {
				for place, user := range openUsers {
					if len(strings.Fields(user.subjects)) > 2 {
						clients[place].awaitEnd()
					}
				}
			}
			t.probeOpenConnections(d, clients)
		}})
	}
	for _, u := range deliberateUpdates {
		cases = append(cases, testCase{"update", u.changes, standard, func(t *trial) {
			first, update := splitUpdate(abbreviations.Replace(u.changes))
			d, clients := t.openConnections(first)
			place := slices.IndexFunc(clients, func(c *client) bool { return c.name == u.part })
			affected := clients[place]
			affected.send("UNSUB 0")
			t.observe("unsubscribing before the change", affected)
			t.record("push", t.pushUpdate(d, "account", update, clients...))
			t.probeOpenConnections(d, slices.Delete(clients, place, place+1))
			if t.server.isJetwake && u.fate != "open" {
				affected.awaitEnd()
			}
			t.recordDeliberate(u.rule, fate(affected), u.fate)
		}})
	}
	for _, changes := range deletions {
		cases = append(cases, testCase{"delete", changes, standard, func(t *trial) {
			d, clients := t.openConnections("")
			t.record("deletion", t.deleteAccount(changes))
			t.probeOpenConnections(d, clients)
			t.record("push", t.push(d.reissue("account"), "account"))
			t.logIn("after a push that is older than the deletion", d, "plain")
			t.record("later push", t.push(d.apply(`account.iat=<now+0>`), "account"))
			if restored := t.logIn("restored", d, "plain"); restored != nil {
				t.probeLimits(restored)
			}
		}})
	}
	return cases
}

func (t *trial) openConnections(changes string) (d *document, clients []*client) {
	d = newDocument(t.keys, accountClaims("account"))
	for _, user := range openUsers {
		d.apply(userClaims(user.part, "account"))
	}
	d.apply(issuedBy("signed", "account-signer", "account"), scopedIn("scoped", "account"),
		`bearer.nats.bearer_token=true`, `restricted.nats.pub.deny=["b.x"]`, changes)
	t.mustPush(d, "account")
	for _, user := range openUsers {
		c := t.mustLogIn(d, user.part)
		for number, subject := range strings.Fields(user.subjects) {
			c.send("SUB %s %d", subject, number)
		}
		t.observe("before the change", c)
		clients = append(clients, c)
	}
	return d, clients
}

// probeOpenConnections shows which connections remain, what they may do, and who can log in anew.
func (t *trial) probeOpenConnections(d *document, clients []*client) {
	var remaining []*client
	for _, c := range clients {
		if t.observe("after the change", c); !c.hasEnded {
			remaining = append(remaining, c)
		}
	}
	for _, user := range openUsers {
		// A scoped user whose key has lost its scope has a limit of zero.
		if user.part == "scoped" && allowsNoSubscriptions(d, user.part) {
			t.logInWithoutSubscriptions(user.part+" anew", d, user.part)
		} else if c := t.logIn(user.part+" anew", d, user.part); c != nil && user.part == "restricted" {
			c.publish("a.x", "", "")
			c.publish("a.y", "", "")
			t.observe("publishing", c)
		}
	}
	for _, c := range remaining {
		t.observe("delivery", c)
		c.send("UNSUB 0\r\nUNSUB 1\r\nUNSUB 2")
		t.observe("unsubscribing", c)
	}
	for _, c := range remaining {
		t.probePermissions(c)
	}
	for _, c := range remaining {
		t.probeLimits(c)
	}
}
