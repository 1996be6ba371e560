package main

import "strings"

// The variations change the parts of connectByCallout. What follows " => " changes one account later.
var calloutAbbreviations = strings.NewReplacer(
	"SIGNED", issuedBy("user", "target-signer", "target"),
	"SCOPED", scopedIn("user", "target"),
	"SEALED", `login.nats.authorization.xkey="<X:service>"`,
)

var admittedCallouts = []string{
	// The account of the user.
	`user.iss="<A:target>"`, `SIGNED`, `user.iss="<A:login>"`, `user.iss="<A:login-signer>" & user.nats.issuer_account="<A:login>"`,
	`user.iss="<A:login>" & login.nats.authorization.allowed_accounts=`, `login.nats.authorization.allowed_accounts=["*"]`,
	`user.aud="<A:login>"`, `user_signing.v1=true`,
	// The signer of the response.
	`response.iss="<A:login-signer>" & response.nats.issuer_account="<A:login>"`, `response.iss="<A:login-signer>"`,
	`response.exp=<now+3600>`, `SEALED`, `SEALED & send.plain=true`,
	`response_header.alg="ed25519"`, `response_header.ALG="none"`, `connect.name="<text*60000>"`,
	// The sentinel.
	`sentinel.nats.bearer_token=true & connect.sig=null`, `sentinel.nats.subs=2 & sentinel.nats.payload=64`,
	`sentinel.iss="<A:login-signer>" & sentinel.nats.issuer_account="<A:login>"`,
	// Permissions and limits.
	`user.nats.pub.allow=["a.*"] & user.nats.sub.deny=["a.y"]`, `user.nats.subs=3 & user.nats.payload=64`,
	`target.nats.default_permissions.pub.deny=["a.x"]`, `login.nats.default_permissions.pub.deny=["a.x"]`,
	`target.nats.limits.subs=3 & target.nats.limits.payload=128`, `target.nats.limits.conn=1`, `user.nats.src=["127.0.0.0/8"]`,
	`user.nats.bearer_token=true`, `user.nats.bearer_token=true & target.nats.limits.disallow_bearer=true`,
	`target.nats.revocations.*=<now-1001>`,
	// Scopes.
	`SCOPED`, `SCOPED & target_scope.template.pub.allow=["t.{{name()}}","t.{{tag(team)}}.{{account-tag(region)}}"]`,
	`SCOPED & target_scope.template.subs=3 & target_scope.template.payload=64`,
	// Updates.
	`SIGNED => target.name="renamed"`, `SIGNED => target.nats.signing_keys=[]`, `SCOPED => target_scope.template.pub.deny=["a.x"]`,
	`SIGNED => target.nats.revocations.*=<now+0>`, `SIGNED => target.nats.revocations.*=<now-1001>`,
	`SIGNED => target.nats.default_permissions.pub.deny=["a.x"]`, `SIGNED => target.nats.limits.payload=64`,
	`SIGNED => login.nats.revocations.<U:sentinel>=<now+0>`, `SIGNED => login.nats.authorization=`,
}

var refusedCallouts = []string{
	// The account of the user.
	`login.nats.authorization.allowed_accounts=`, `login.nats.authorization.allowed_accounts=["<A:other>"]`, `user.iss="<A:stranger>"`,
	`user.iss="<A:unknown>" & login.nats.authorization.allowed_accounts=["*"]`, `user.iss="<A:target-signer>"`,
	`user.iss="<A:stranger>" & user.nats.issuer_account="<A:target>"`, `user.iss="<A:login>" & user.nats.issuer_account="<A:target>"`,
	`user.iss="<A:login-signer>" & user.nats.issuer_account="<A:target>"`, `user_signing.by="<A:stranger>"`,
	`target.exp=<now-60>`, `target.nats.limits.conn=0`,
	// The response.
	`response.iss="<A:stranger>"`, `response.iss="<A:target>"`, `response.iss="<A:stranger>" & response.nats.issuer_account="<A:login>"`,
	`response.nats.issuer_account="<A:target>"`, `response_signing.by="<A:stranger>"`, `response.sub="<U:stranger>"`, `response.aud="other"`,
	`response.exp=<now-60>`, `response.nats.error="no" & response.nats.jwt=""`, `response.nats.error="no"`, `response.nats.jwt=""`,
	`response_signing.instead=""`, `SEALED & send.sealed_by_stranger=true`, `SEALED & send.plain=true & response.iss="<A:stranger>"`,
	`SEALED & response.iss="<A:stranger>"`, `response.iss="<A:login-scoped>" & response.nats.issuer_account="<A:login>"`,
	`response_header.crit=["a"]`, `response_header.b64=false`, `response_signing.v1=true`, `response.nats.version=`,
	`response.nats.version= & response_signing.bare=true`, `response.nats.version=1 & response_header.alg="ed25519" & response_signing.bare=true`,
	`response.nbf=<now+3600>`, `response.nats.issuer_account="<A:zero>"`,
	// The user.
	`user_header.crit=["a"]`, `user.nats.public_key="<U:stranger>"`, `user_signing.v1=true & user_header.alg="ed25519-nkey"`,
	`user.sub="<U:sentinel>"`, `user.exp=<now-60>`, `user.nbf=<now+3600>`, `user.nats.src=["192.0.2.0/24"]`, `user.nats.proxy_required=true`,
	`user.nats.times=[{"start":"<clock+2h>","end":"<clock+3h>"}]`, `user.nats.allowed_connection_types=["MQTT"]`, `user.nats.pub.allow=["a..x"]`,
	// Scopes.
	`SCOPED & user.nats.subs=-1`, `SCOPED & target_scope.template.pub.deny=["t.{{tag(missing)}}"]`,
	`SCOPED & target_scope.template.src=["192.0.2.0/24"]`, `SCOPED & target_scope.template.proxy_required=true`,
}
