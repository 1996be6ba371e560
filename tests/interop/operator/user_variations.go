package main

// Changes to a user's token, or to its CONNECT, with which the login succeeds.
var admittedUsers = []string{
	// The issuer and the subject.
	`SIGNED`, `SCOPED`, `user.nats.issuer_account="<A:account>"`, `user.nats.issuer_account=""`,
	`user.name=`, `user.name="a b.c"`, `user.aud="anything"`, `user.jti="anything"`,
	// Times of validity.
	`user.iat=`, `user.iat=<now+3600>`, `user.iat=-5`, `user.exp=<now+3600>`, `user.exp=0`, `user.exp=<now+3000000000>`,
	`user.nbf=<now-60>`, `user.nbf=-5`,
	// The format.
	`user_signing.v1=true`, `SIGNED & user_signing.v1=true`, `user_signing.v1=true & user.nats.subs= & user.nats.payload=`,
	`user_signing.v1=true & user.nats.allowed_connection_types=["MQTT"]`, `user_signing.v1=true & user.nats.pub.deny=["a.x"]`,
	`user_header.typ="jwt"`, `user_header.alg="ed25519"`, `user_header.alg="ED25519-NKEY"`, `user_header.kid="anything"`,
	`user.unknown={"a":[1,null]}`, `user.nats.unknown=1.5`, `user.nats.pub=null`, `user.nats.tags=null`, `user.exp=null`,
	`user.nats.subs= & user.nats.SUBS=3`,
	`user_header.b64=true`, `user_header.B64=false`, `user_header.CRIT=["a"]`, `user_header.ALG="none"`, `user_header.Typ=1`,
	`user_signing.suffix="\r\n"`, `user.tags=1 & user.issuer_account=1`,
	`user_signing.v1=true & user.nats.public_key="other"`, `user_signing.v1=true & user.nats.proxy_required=1`,
	// The subject's key.
	`user.nats.public_key="<U:user>"`, `user.nats.public_key=""`, `user.nats.bearer_token=true & user.sub=`,
	// Long lines.
	`connect.name="<text*60000>"`, `user.unknown="<text*3000>"`,
	// The nonce.
	`nonce.padded=true`, `nonce.suffix="\n"`, `connect.nkey="<U:stranger>"`, `connect.user="u" & connect.pass="p"`, `connect.auth_token="t"`,
	`user.nats.bearer_token=true`, `user.nats.bearer_token=true & connect.sig=null`,
	`user.nats.bearer_token=true & nonce.by="<U:stranger>"`, `user.nats.bearer_token=false`,
	// Sources.
	`user.nats.src=["127.0.0.1/32"]`, `user.nats.src=["192.0.2.0/24","127.0.0.0/8"]`, `user.nats.src=["0.0.0.0/0"]`,
	`user.nats.src=["127.9.9.9/8"]`, `user.nats.src="192.0.2.0/24, 127.0.0.0/8"`, `user.nats.src=[]`, `user.nats.src=""`,
	`user.nats.src=["::ffff:127.0.0.0/104"]`,
	// Times of day. Depending on the hour of the run, a range includes midnight.
	`user.nats.times=[{"start":"<clock-2h>","end":"<clock+2h>"}]`, `user.nats.times=[{"start":"<clock+3h>","end":"<clock+2h>"}]`,
	`user.nats.times=[{"start":"<clock+2h>","end":"<clock+3h>"},{"start":"<clock-1h>","end":"<clock+1h>"}]`, `user.nats.times=[]`,
	`user.nats.times_location="UTC"`, `user.nats.times_location="Local"`, `user.nats.times_location="Europe/Berlin"`,
	`user.nats.times_location="Asia/Tokyo" & user.nats.times=[{"start":"<clock+8h>","end":"<clock+10h>"}]`,
	`user.nats.times_location="Asia/Kolkata" & user.nats.times=[{"start":"<clock+5h10m>","end":"<clock+5h50m>"}]`,
	// Kinds of connection.
	`user.nats.allowed_connection_types=["STANDARD"]`, `user.nats.allowed_connection_types=["standard"]`,
	`user.nats.allowed_connection_types=["MQTT","STANDARD"]`, `user.nats.allowed_connection_types=["UNKNOWN","STANDARD"]`,
	`user.nats.allowed_connection_types=[]`, `user.nats.proxy_required=false`,
	// Permissions.
	`user.nats.pub.allow=["a.*"]`, `user.nats.pub.allow=["a.>","b.x"]`, `user.nats.pub.allow=[]`, `user.nats.pub.deny=["a.x"]`,
	`user.nats.pub.deny=[">"]`, `user.nats.pub={"allow":["a.>"],"deny":["*.y"]}`, `user.nats.pub.allow=["t.{{name()}}"]`,
	`user.nats.pub.allow=["a.>.y"]`, `user.nats.pub.deny=["a.>.y"]`,
	`user.nats.sub.allow=["a.*"]`, `user.nats.sub.allow=["a.x"]`, `user.nats.sub.deny=["a.y"]`, `user.nats.sub.deny=[">"]`,
	`user.nats.sub={"allow":["a.>"],"deny":["a.x"]}`, `user.nats.sub.allow=["a.x one"]`, `user.nats.sub.allow=["a.*","b.x *"]`,
	`user.nats.sub.deny=["a.x two"]`,
	`user.nats.resp={"max":1,"ttl":600000000000}`, `user.nats.resp={"max":2,"ttl":0}`, `user.nats.resp={}`,
	`user.nats.resp={"max":-1,"ttl":-1}`, `user.nats.resp={"max":5,"ttl":1}`, `user.nats.resp=null`,
	`user.nats.resp={"max":1} & user.nats.pub.allow=["b.x"]`, `user.nats.resp={"max":1} & user.nats.pub.deny=["reply.>"]`,
	// Limits.
	`user.nats.subs=1`, `user.nats.subs=4`, `user.nats.subs=4294967296`, `user.nats.payload=64`, `user.nats.payload=128`,
	`user.nats.payload=`, `user.nats.payload=4294967296`, `user.nats.data=1`, `user.nats.data=`,
}

// Changes to a user's token, or to its CONNECT, with which the login fails.
var refusedUsers = []string{
	// The issuer and the subject.
	`user.iss="<A:stranger>"`, `user.iss="<A:account-signer>"`, `user.iss="<O:operator>"`, `user.iss="<U:user>"`, `user.iss=`,
	`user.iss="<A:stranger>" & user.nats.issuer_account="<A:account>"`, `user.iss="<O:operator>" & user.nats.issuer_account="<A:account>"`,
	`SIGNED & account.nats.signing_keys=[]`, `SIGNED & account.nats.signing_keys=`,
	`user.nats.issuer_account="<A:stranger>"`, `user.nats.issuer_account="<U:user>"`, `user.nats.issuer_account="acme"`,
	`user.sub="<U:stranger>" & nonce.by="<U:user>"`, `user.sub="alice"`, `user.sub=`,
	`user.nats.public_key="<U:stranger>"`, `user.nats.public_key="<U:stranger>" & nonce.by="<U:stranger>"`, `user.nats.public_key=1`,
	`user.nats.bearer_token=true & user.sub="alice"`, `user.nats.bearer_token=true & user.sub="<A:account>"`,
	`user.nats.bearer_token=true & user.sub="<U:user>\n"`, `user.nats.bearer_token=true & user.sub= & user.nats.public_key="<U:user>"`,
	`user.nats.bearer_token=true & user.sub="alice" & user_signing.v1=true`,
	// Keys of small order.
	`user.sub="<U:identity>"`, `user.sub="<U:negative-identity>"`, `user.sub="<U:unreduced-identity>"`,
	`user.nats.bearer_token=true & user.sub="<U:zero>"`, `user.nats.bearer_token=true & user.sub="<U:unreduced-zero>"`,
	`user.nats.bearer_token=true & user.sub="<U:order-2>"`, `user.nats.bearer_token=true & user.sub="<U:order-8>"`,
	`user.nats.bearer_token=true & user.sub="<U:negative-order-8>"`,
	// Times of validity.
	`user.exp=<now-60>`, `user.exp=1`, `user.nbf=<now+3600>`,
	// The format.
	`user.nats.type="account"`, `user.nats.type="activation"`, `user.nats.type="USER"`, `user.nats.type=`, `user.type="user"`,
	`user.nats.version=3`, `user.nats.version=1`, `user.nats.version=`, `user.nats=`,
	`user_header.typ="JWS"`, `user_header.alg="none"`, `user_header.alg="ed25519-other"`, `user_header.alg=1`,
	`user_header.crit=["a"] & user_header.a=1`, `user_header.crit=[]`, `user_header.crit=null`,
	`user_header.b64=false`, `user_header.b64=null`, `user_header.b64="true"`,
	`user_header.alg=null & user_header.ALG="ed25519-nkey"`, `user_header.typ=null & user_header.TYP="JWT"`, `user_header.alg="ML-DSA-44"`,
	`user_signing.v1=true & user_header.alg="ed25519-nkey"`, `user_signing.v1=true & user_header.alg="ed25519-nkey" & user_signing.bare=false`,
	`user_signing.v1=true & user_signing.bare=false`, `user_header.alg="ed25519" & user_signing.bare=true`,
	`user.nats.version=1 & user_header.alg="ed25519" & user_signing.bare=true`, `user.nats.version=-1`,
	`user_signing.by="<A:stranger>"`, `user_signing.v1=true & user_signing.by="<A:stranger>"`, `user_signing.bare=true`,
	`user_signing.suffix="A"`, `user_signing.suffix="=="`, `user_signing.suffix=".A"`,
	`user_signing.instead="a.b.c"`, `user_signing.instead=".."`, `user_signing.instead=""`, `connect.jwt=null`,
	// JSON of the wrong type.
	`user.iat="1"`, `user.iat=1.5`, `user.exp=1e12`, `user.exp=9223372036854775808`, `user.nbf=true`, `user.name=1`, `user.aud=["a"]`,
	`user.jti={}`, `user.nats=[]`, `user.nats.version="2"`, `user.nats.tags="a"`, `user.nats.tags=[1]`, `user.nats.subs="1"`,
	`user.nats.payload=1.0`, `user.nats.data=[]`, `user.nats.pub=[]`, `user.nats.pub.allow="a.x"`, `user.nats.sub.deny=[1]`,
	`user.nats.resp=true`, `user.nats.resp={"ttl":"1s"}`, `user.nats.bearer_token="true"`, `user.nats.proxy_required=0`,
	`user.nats.src=1`, `user.nats.times={}`, `user.nats.times_location=1`, `user.nats.allowed_connection_types="STANDARD"`,
	`user.nats.issuer_account=1`, `user_signing.v1=true & user.nats.max="1"`, `user_signing.v1=true & user.tags=1 & user.nats.tags=`,
	// The nonce.
	`connect.sig=null`, `connect.sig=""`, `connect.sig="!"`, `connect.sig="AAAA"`, `nonce.by="<U:stranger>"`, `nonce.by="<A:account>"`,
	`nonce.text="another"`, `nonce.text=""`,
	// Sources.
	`user.nats.src=["192.0.2.0/24"]`, `user.nats.src=["127.0.0.2/32"]`, `user.nats.src=["::1/128"]`, `user.nats.src=["::/0"]`,
	`user.nats.src="192.0.2.0/24"`, `user.nats.src=["127.0.0.1"]`, `user.nats.src=["127.0.0.0/33"]`, `user.nats.src=["127.0.0.0/8","x"]`,
	`user.nats.src=["127.00.0.0/8"]`, `user.nats.src=["127.0.0.0/+8"]`, `user.nats.src=[" 127.0.0.0/8"]`,
	// Times of day.
	`user.nats.times=[{"start":"<clock+2h>","end":"<clock+3h>"}]`, `user.nats.times=[{"start":"<clock+2h>","end":"<clock-2h>"}]`,
	`user.nats.times=[{"start":"<clock+2h>","end":"<clock+2h>"}]`, `user.nats.times=[{"start":"<clock-2h>"}]`, `user.nats.times=[{}]`,
	`user.nats.times=[null]`, `user.nats.times=[{"start":"<clock-2h>","end":"<clock+2h>"},{}]`,
	`user.nats.times=[{"start":"00:00:00","end":"24:00:00"}]`, `user.nats.times=[{"start":"00:00","end":"23:59"}]`,
	`user.nats.times_location="Nowhere/Town"`, `user.nats.times_location="Asia"`, `user.nats.times_location="Asia/../UTC"`,
	`user.nats.times_location="Asia/Tokyo" & user.nats.times=[{"start":"<clock-2h>","end":"<clock+2h>"}]`,
	// Kinds of connection.
	`user.nats.allowed_connection_types=["WEBSOCKET"]`, `user.nats.allowed_connection_types=["LEAFNODE","MQTT","IN_PROCESS"]`,
	`user.nats.allowed_connection_types=["UNKNOWN"]`, `user.nats.allowed_connection_types=[""]`, `user.nats.proxy_required=true`,
	// Permissions.
	`user.nats.pub.allow=[""]`, `user.nats.pub.allow=[null]`, `user.nats.pub.allow=["a.x one"]`, `user.nats.pub.deny=["a..x"]`,
	`user.nats.sub.allow=[".a"]`, `user.nats.sub.deny=["a."]`, `user.nats.sub.allow=["a.x one two"]`, `user.nats.sub.allow=["a.x "]`,
	// Limits.
	`user.nats.subs=0`, `user.nats.subs=`, `user.nats.subs=-2`,
}
