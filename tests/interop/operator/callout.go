package main

import (
	"encoding/json"
	"fmt"
	"strings"

	"github.com/nats-io/jwt/v2"
)

func calloutCases() (cases []testCase) {
	add := func(isAdmitted bool, variations []string) {
		for _, changes := range variations {
			cases = append(cases, testCase{"callout", changes, standard, func(t *trial) {
				t.require(t.tryCallout(changes), isAdmitted, "the user is admitted")
			}})
		}
	}
	add(true, admittedCallouts)
	add(false, refusedCallouts)
	for _, changes := range []string{`SIGNED`, `response_header.alg="ed25519"`, `user_header.alg="ed25519"`} {
		cases = append(cases, testCase{"algorithm", "callout with " + changes, currentAlgorithm, func(t *trial) {
			t.require(t.tryCallout(changes), changes == `SIGNED`, "the user is admitted")
		}})
	}
	// Under a strict operator, the account's own key does not sign the response either.
	bySigningKeys := strings.Join([]string{`login.iss="<O:signer>"`, `target.iss="<O:signer>"`, `SIGNED`,
		issuedBy("sentinel", "login-signer", "login"), `response.iss=`}, and)
	for _, signer := range []string{"login-signer", "login"} {
		changes := bySigningKeys + `"<A:` + signer + `>"`
		cases = append(cases, testCase{"callout", changes, strict, func(t *trial) {
			t.require(t.tryCallout(changes), signer != "login", "the user is admitted")
		}})
	}
	return cases
}

// tryCallout returns whether the user is admitted.
func (t *trial) tryCallout(changes string) bool {
	first, update, hasUpdate := strings.Cut(changes, " => ")
	d, user := t.logInByCallout(first)
	if user == nil {
		return false
	}
	if hasUpdate {
		account, _, _ := strings.Cut(strings.Replace(update, "_", ".", 1), ".")
		t.record("update", t.pushUpdate(d, account, update, user))
		if t.observe("after the update", user); user.hasEnded {
			return true
		}
	}
	t.probePermissions(user)
	// A message shows in which account the user is.
	user.send("SUB a.x placement")
	t.observe("subscribing for the placement", user)
	if witness := t.logIn("witness", newDocument(t.keys, unrestrictedUser("witness", "target")), "witness"); witness != nil {
		witness.publish("a.x", "", "from the target account")
		t.observe("publishing", witness)
	}
	t.observe("placement", user)
	t.probeLimits(user)
	return true
}

// logInByCallout records the outcome of connectByCallout. The client is nil if it is refused.
func (t *trial) logInByCallout(changes string) (*document, *client) {
	d, user := t.connectByCallout(changes)
	return d, t.finishLogin(user)
}

// connectByCallout connects the part sentinel to the account login, whose service responds with the
// parts response and user. The user belongs to the account target at first.
func (t *trial) connectByCallout(changes string) (*document, *client) {
	changes = calloutAbbreviations.Replace(changes)
	d := newDocument(t.keys, accountClaims("login"), accountClaims("target"),
		`login.nats.authorization={"auth_users":["<U:service>"],"allowed_accounts":["<A:target>"]}`,
		userClaims("sentinel", "login"), userClaims("user", "target"),
		`sentinel.nats.pub.deny=[">"] & sentinel.nats.sub.deny=[">"] & user.sub=`,
		`response={"iss":"<A:login>","iat":<now-1>,"nats":{"type":"authorization_response","version":2}}`, changes)
	t.mustPush(d, "login", "target")
	service := t.mustLogIn(newDocument(t.keys, userClaims("service", "login"), issuedBy("service", "login-signer", "login")), "service")
	service.send("SUB $SYS.REQ.USER.AUTH requests")
	t.observe("subscribing", service)

	user := t.connect("user", d.apply(`connect.user="u" & connect.pass="p"`), "sentinel")
	if !service.await(func() bool { return len(service.messages) > 0 }) {
		panic("the service has received no request; the user has " + fate(user))
	}
	t.respondToCallout(d, service, service.takeMessages()[0])
	return d, user
}

func (t *trial) respondToCallout(d *document, service *client, received message) {
	xkey, payload := t.keys.key("X:service").curve, []byte(received.payload)
	_, serverKey, isSealed := strings.Cut(received.header, "Nats-Server-Xkey: ")
	if serverKey, _, _ = strings.Cut(serverKey, "\r\n"); isSealed {
		payload = must(xkey.Open(payload, serverKey))
	}
	request := must(jwt.DecodeAuthorizationRequestClaims(string(payload)))
	options := request.ConnectOptions
	t.record("request", fmt.Sprint("sealed: ", isSealed), "sub: "+request.Subject, "aud: "+request.Audience,
		"credentials: "+options.Username+" "+options.Password, fmt.Sprint("has the sentinel: ", options.JWT == d.token("sentinel")),
		fmt.Sprint("has a nonce: ", request.ClientInformation.Nonce != ""), fmt.Sprint("has a signature: ", options.SignedNonce != ""),
		"client user: "+request.ClientInformation.User, "client name tag: "+request.ClientInformation.NameTag,
		"client tags: "+string(must(json.Marshal(request.ClientInformation.Tags))))

	setDefault := func(path, value string) {
		if d.get(path) == nil {
			d.set(path, value)
		}
	}
	setDefault("user.sub", request.UserNkey)
	setDefault("response.sub", request.UserNkey)
	setDefault("response.aud", request.Server.ID)
	setDefault("response.nats.jwt", d.token("user"))
	payload = []byte(d.token("response"))
	if isSealed && d.get("send.plain") == nil {
		if d.get("send.sealed_by_stranger") != nil {
			xkey = t.keys.key("X:stranger").curve
		}
		payload = must(xkey.Seal(payload, serverKey))
	}
	service.publish(received.reply, "", string(payload))
	service.write()
}
