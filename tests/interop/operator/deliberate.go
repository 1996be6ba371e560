package main

import (
	"encoding/json"
	"slices"
	"strings"

	"github.com/nats-io/jwt/v2"
)

// A deliberateDifference is a rule of jetwake that nats-server does not follow.
type deliberateDifference string

const (
	expiredPush       deliberateDifference = "a push that has expired ends the account"
	repeatedKey       deliberateDifference = "a repeated JSON key is refused"
	noSubscriptions   deliberateDifference = "a client that may have no subscriptions is refused at once"
	subscriptionLimit deliberateDifference = "a client that is exactly at a new subscription limit stays"
	uncoveredUser     deliberateDifference = "a revocation closes only the users that it covers"
	revokedCallout    deliberateDifference = "a revocation applies to the users of a callout"
	scopedBearer      deliberateDifference = "disallow_bearer closes the users that are bearers through their scope"
	widerWildcard     deliberateDifference = "the allow rule a.* does not admit a subscription to a.>"
	newPayloadLimit   deliberateDifference = "a client gets a new INFO when its payload limit changes"
	unsetLimit        deliberateDifference = "an unset limit is shown as -1"
	unusableTier      deliberateDifference = "only the tiers R1 to R5 are shown"
	olderStream       deliberateDifference = "a stream that is older than the tiers counts in the tier of its replicas"
	severalReplicas   deliberateDifference = "a single server refuses several replicas before it checks the account's limits"
	oversizedMessage  deliberateDifference = "a first message that is larger than the storage limit is refused"
	expiredOperator   deliberateDifference = "the clients of an expired operator are closed"
	unusableKey       deliberateDifference = "a key with a second encoding, and a curve key of small order, are refused"
)

const authorizationViolation = "-ERR 'Authorization Violation', closed"

// recordDeliberate compares jetwake's outcome with the rule's, in place of nats-server's.
func (t *trial) recordDeliberate(rule deliberateDifference, outcome, required string) {
	if !t.server.isJetwake {
		outcome = required
	}
	t.record("by the rule that "+string(rule), outcome)
}

// amends tells whether the caller must change what nats-server has done into what a rule requires.
// What jetwake has done is never changed.
func (t *trial) amends(rule deliberateDifference, applies bool) bool {
	if t.server.isJetwake || !applies {
		return false
	}
	if !slices.Contains(t.amendments, rule) {
		t.amendments = append(t.amendments, rule)
	}
	return true
}

// amendSubscriptions adds the refusal of a.> if a.x.y is refused. nats-server matches the > of a
// subscription as an ordinary token. No case has a deny rule that covers a.x.y but not a.>.
func (t *trial) amendSubscriptions(events []string) []string {
	const (
		narrow = `-ERR 'Permissions Violation for Subscription to "a.x.y"'`
		wide   = `-ERR 'Permissions Violation for Subscription to "a.>"'`
	)
	if t.amends(widerWildcard, slices.Contains(events, narrow) && !slices.Contains(events, wide)) {
		return append(events, wide)
	}
	return events
}

// pushUpdate changes and pushes an account whose clients have no payload limits of their own.
func (t *trial) pushUpdate(d *document, part, changes string, clients ...*client) string {
	// nats-server sends an INFO with the former limit after its first PONG.
	for _, c := range clients {
		c.flush()
	}
	path := part + ".nats.limits.payload"
	former := d.get(path)
	outcome := t.push(d.reissue(part).apply(changes), part)
	if d.get(path) == former {
		return outcome
	}
	limit := must(d.get(path).(json.Number).Int64())
	for _, c := range clients {
		if t.amends(newPayloadLimit, true) {
			c.info.MaxPayload = limit
		}
		c.await(func() bool { return c.info.MaxPayload == limit })
	}
	return outcome
}

// allowsNoSubscriptions tells whether the limit of a user, of its scope or of the part account admits no subscription.
func allowsNoSubscriptions(d *document, part string) bool {
	user, userErr := jwt.DecodeUserClaims(d.token(part))
	account, accountErr := jwt.DecodeAccountClaims(d.token("account"))
	if userErr != nil || accountErr != nil {
		return false
	}
	own := user.Subs
	if scope, isScoped := account.SigningKeys[user.Issuer].(*jwt.UserScope); isScoped {
		own = scope.Template.Subs
	}
	return slices.ContainsFunc([]int64{own, account.Limits.Subs}, func(limit int64) bool { return limit <= 0 && limit != jwt.NoLimit })
}

// logInWithoutSubscriptions compares the error, which nats-server sends either before or after its PONG.
func (t *trial) logInWithoutSubscriptions(name string, d *document, part string) {
	c := t.connect(name, d, part)
	outcome := "refused"
	if c.flush() {
		outcome = "admitted"
	}
	t.recordDeliberate(noSubscriptions, outcome, "refused")
	if outcome == "refused" || !t.server.isJetwake {
		c.awaitEnd()
	}
	// nats-server can repeat the error.
	t.record(name+", login", slices.Compact(c.take())...)
	t.refused++
}

// fate waits for a PONG or the end, and returns what the client has received.
func fate(c *client) string {
	if c.flush() {
		return strings.Join(append(c.take(), "open"), ", ")
	}
	return strings.Join(c.take(), ", ")
}

func deliberateCases() (cases []testCase) {
	add := func(rule deliberateDifference, title string, run func(*trial, *document, *client)) {
		cases = append(cases, testCase{"deliberate", string(rule) + title, standard, func(t *trial) {
			d := newDocument(t.keys, accountClaims("account"), userClaims("user", "account"))
			t.mustPush(d, "account")
			run(t, d, t.mustLogIn(d, "user"))
		}})
	}
	add(repeatedKey, " in an account", func(t *trial, d *document, user *client) {
		outcome := t.push(d.reissue("account").apply(`account.nats.revocations={"*":<now+0>}`, `account_signing.repeat="name"`), "account")
		later := t.connect("later", d, "user")
		t.recordDeliberate(repeatedKey, outcome+"; "+fate(user)+"; "+fate(later), pushRefused+"; open; open")
	})
	add(repeatedKey, " in a user", func(t *trial, d *document, _ *client) {
		c := t.connect("repeated", d.apply(`user_signing.repeat="name"`), "user")
		t.recordDeliberate(repeatedKey, fate(c), authorizationViolation)
	})
	for _, change := range []string{
		`account.nats.signing_keys=["<A:unreduced-three>"]`, `account.nats.authorization.xkey="<X:zero>"`,
		`account.nats.authorization.xkey="<X:order-2>"`, `account.nats.authorization.xkey="<X:unreduced-three>"`,
	} {
		add(unusableKey, ": "+change, func(t *trial, d *document, _ *client) {
			t.recordDeliberate(unusableKey, t.push(d.reissue("account").apply(change), "account"), pushRefused)
		})
	}
	add(expiredPush, "", func(t *trial, d *document, user *client) {
		t.record("push", t.push(d.reissue("account").apply(`account.exp=<now-60>`), "account"))
		if t.server.isJetwake {
			user.awaitEnd()
		}
		t.recordDeliberate(expiredPush, fate(user)+"; "+fate(t.connect("later", d, "user")),
			"-ERR 'Account Authentication Expired', closed; "+authorizationViolation)
	})
	add(subscriptionLimit, "", func(t *trial, d *document, user *client) {
		user.send("SUB a.x 1\r\nSUB a.y 2")
		t.observe("subscribing", user)
		t.mustPush(d.reissue("account").apply(`account.nats.limits.subs=2`), "account")
		user.send("SUB b.x 3")
		t.recordDeliberate(subscriptionLimit, fate(user), "-ERR 'maximum subscriptions exceeded', open")
	})
	add(olderStream, "", func(t *trial, d *document, _ *client) {
		t.mustPush(d.reissue("account").apply(flatLimits), "account")
		c := t.logInForAPI(d, "owner")
		t.callAPI(c, "the older stream", "$JS.API.STREAM.CREATE.A", `{"name":"A","storage":"memory"}`)
		t.mustPush(d.reissue("account").apply(`account.nats.limits.mem_storage= & account.nats.limits.disk_storage=`,
			`account.nats.limits.streams= & account.nats.limits.consumer=`,
			tieredLimits, `account.nats.limits.tiered_limits.R1.streams=1`), "account")
		outcome, _ := c.request("$JS.API.STREAM.CREATE.B", `{"name":"B","storage":"memory"}`)
		t.recordDeliberate(olderStream, outcome, tooManyStreams)
	})
	return append(cases, testCase{"deliberate", string(revokedCallout), standard, func(t *trial) {
		_, user := t.connectByCallout(`target.nats.revocations.*=<now-1000>`)
		t.recordDeliberate(revokedCallout, fate(user), authorizationViolation)
	}})
}
