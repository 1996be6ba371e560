package main

// Scoped users that are admitted. The user is alice with the tags team:red and team:blue, and the
// account is acme with the tag region:north.
var admittedScopes = []string{
	`SCOPED & template.pub.allow=["a.*"]`, `SCOPED & template.sub.deny=["a.y"]`, `SCOPED & template.resp={"max":2}`,
	`SCOPED & template.sub.allow=["a.x one"]`, `SCOPED & template.subs=2`, `SCOPED & template.payload=64`, `SCOPED & account_scope.template={}`,
	`SCOPED & template.subs=4 & account.nats.limits.subs=2`, `SCOPED & template.bearer_token=true & connect.sig=null`,
	`SCOPED & template.src=["127.0.0.0/8"]`, `SCOPED & template.allowed_connection_types=["STANDARD"]`,
	`SCOPED & template.times=[{"start":"<clock-2h>","end":"<clock+2h>"}]`, `SCOPED & user.nats.subs=0 & user.nats.bearer_token=false`,
	`SCOPED & user.nats.pub.allow=null`, `SCOPED & user.exp=<now+3600>`, `SCOPED & user.nats.public_key="<U:user>"`,
	`SCOPED & user_signing.v1=true & user.nats.subs=0 & user.nats.data=0 & user.nats.payload=0`,
	`SCOPED & template.src=["127.0.0.0/8","invalid"]`, `SCOPED & template.times_location="Nowhere/Town"`,
	// Functions.
	`SCOPED & template.pub.allow=["t.{{name()}}"]`, `SCOPED & template.sub.allow=["t.{{subject()}}"]`,
	`SCOPED & template.pub.deny=["t.{{account-name()}}"]`, `SCOPED & template.sub.deny=["t.{{account-subject()}}"]`,
	`SCOPED & template.pub.allow=["t.{{tag(team)}}"]`, `SCOPED & template.sub.deny=["t.{{tag(team)}}"]`,
	`SCOPED & template.sub.allow=["t.{{account-tag(region)}}"]`, `SCOPED & template.pub.allow=["t.{{tag(team)}}.{{account-tag(region)}}"]`,
	`SCOPED & template.pub.allow=["t.{{tag(team)}}.{{tag(team)}}"]`, `SCOPED & template.pub.allow=["t.pre-{{name()}}","a.x"]`,
	`SCOPED & template.pub.allow=["t.{{NAME()}}"]`, `SCOPED & template.pub.allow=["t.{{tag(TEAM)}}"]`,
	`SCOPED & template.pub.allow=["t.{{TAG(team)}}"]`, `SCOPED & template.pub.allow=["t.{{ name() }}"]`,
	`SCOPED & template.pub.allow=["t.{{name()"]`, `SCOPED & template.sub.allow=["a.x {{tag(queue)}}"] & user.nats.tags=["queue:one"]`,
	`SCOPED & template.sub.allow=["t.{{name()}}","a.x one"]`,
	// Missing tags and invalid results, which an allow list drops.
	`SCOPED & template.pub.allow=["t.{{tag(missing)}}"]`, `SCOPED & template.sub.allow=["t.{{tag(missing)}}","a.*"]`,
	`SCOPED & template.sub.allow=["t.{{account-tag(missing)}}"]`, `SCOPED & template.pub.allow=["t.{{name()}}"] & user.name=`,
	`SCOPED & template.pub.allow=["t.{{name()}}"] & user.name="a b"`, `SCOPED & template.pub.allow=["t.{{tag(team)}}"] & user.nats.tags=["TEAM:red"]`,
	`SCOPED & template.pub.allow=["t.{{tag(team)}}"] & user.nats.tags=["team:","team:red"]`,
	`SCOPED & template.pub.allow=["t.{{tag(missing)}}"] & template.resp={"max":1}`,
	// Values with dots and wildcards.
	`SCOPED & template.pub.allow=["t.{{name()}}"] & user.name="red.north"`, `SCOPED & template.pub.allow=["t.{{name()}}"] & user.name="*"`,
	`SCOPED & template.sub.allow=["t.{{tag(team)}}"] & user.nats.tags=["team:>"]`,
}

// Scoped users that are refused.
var refusedScopes = []string{
	`SCOPED & user.nats.issuer_account=`, `SCOPED & account_scope=`, `SCOPED & user.nats.subs=-1`, `SCOPED & user.nats.payload=64`,
	`SCOPED & user.nats.data=1`, `SCOPED & user.nats.pub.allow=["a.x"]`, `SCOPED & user.nats.sub.deny=[]`, `SCOPED & user.nats.resp={}`,
	`SCOPED & user.nats.src=[]`, `SCOPED & user.nats.times_location="UTC"`, `SCOPED & user.nats.bearer_token=true`,
	`SCOPED & user.nats.allowed_connection_types=["STANDARD"]`, `SCOPED & user_signing.v1=true`, `SCOPED & connect.sig=null`,
	`SCOPED & template.subs=0`, `SCOPED & template.src=["192.0.2.0/24"]`, `SCOPED & template.src=["invalid"]`,
	`SCOPED & template.times=[{"start":"<clock+2h>","end":"<clock+3h>"}]`, `SCOPED & template.allowed_connection_types=["MQTT"]`,
	`SCOPED & template.proxy_required=true`, `SCOPED & template.bearer_token=true & account.nats.limits.disallow_bearer=true`,
	`SCOPED & template.src=["invalid","127.0.0.0/8"]`, `SCOPED & template.bearer_token=true & user.sub="alice"`,
	`SCOPED & template.times_location="Nowhere/Town" & template.times=[{"start":"<clock-2h>","end":"<clock+2h>"}]`,
	// Missing tags and invalid results in a deny list, and unknown functions.
	`SCOPED & template.pub.deny=["t.{{tag(missing)}}"]`, `SCOPED & template.sub.deny=["t.{{account-tag(missing)}}"]`,
	`SCOPED & template.pub.deny=["t.{{name()}}"] & user.name=`, `SCOPED & template.sub.deny=["t.{{name()}}"] & user.name="a b"`,
	`SCOPED & template.pub.deny=["t.{{tag(team)}}"] & user.nats.tags=["team:"]`,
	`SCOPED & template.pub.allow=["t.{{unknown()}}"]`, `SCOPED & template.sub.deny=["t.{{name}}"]`,
}
