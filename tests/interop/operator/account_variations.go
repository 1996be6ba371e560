package main

// Changes to an account with which its user's login succeeds. The user's iat is <now-1000>.
var admittedAccounts = []string{
	`account.iss="<O:signer>"`, `account.exp=<now+3600>`, `account.nbf=<now-60>`, `account.iat=`, `account.iat=<now+3600>`, `account.name=`,
	`account_signing.v1=true & account_scope=`, `account_signing.v1=true & account_scope= & SIGNED`,
	`account_signing.v1=true & account_scope= & account.nats.default_permissions.pub.deny=["a.x"]`,
	`account.nats.unknown=[]`, `account.nats.signing_keys=["<A:account-signer>","<A:account-signer>"]`,
	`account.nats.strict_signing_key_usage=true & SIGNED`, `account.nats.strict_signing_key_usage=true & SCOPED`,
	// Revocations.
	`account.nats.revocations.<U:user>=<now-1001>`, `account.nats.revocations.*=<now-1001>`,
	`account.nats.revocations.<U:stranger>=<now+0>`, `account.nats.revocations.nobody=<now+0>`, `account.nats.revocations={}`,
	`SIGNED & account.nats.revocations.<A:account-signer>=<now+0>`,
	// Limits.
	`account.nats.limits.disallow_bearer=true`, `account.nats.limits.conn=1`, `account.nats.limits.conn=2`, `account.nats.limits.leaf=0`,
	`account.nats.limits.subs=1`, `account.nats.limits.subs=3`, `account.nats.limits.payload=64`, `account.nats.limits.payload=128`,
	`account.nats.limits.payload=`, `account.nats.limits.payload=8388608`, `account.nats.limits.data=1`,
	`account.nats.limits.subs=3 & user.nats.subs=5`, `account.nats.limits.subs=5 & user.nats.subs=3`,
	`account.nats.limits.payload=64 & user.nats.payload=128`, `account.nats.limits.payload=128 & user.nats.payload=64`,
	`account.nats.limits.imports=0 & account.nats.limits.exports=0`,
	`account.nats.limits.wildcards=false & account.nats.exports=[{"subject":"e.*","type":"stream"}]`,
	`account.nats.limits.mem_storage=1024 & account.nats.limits.tiered_limits={"R1":{"mem_storage":1024}}`,
	// Default permissions.
	`account.nats.default_permissions.pub.allow=["a.*"]`, `account.nats.default_permissions.pub.deny=["a.x"]`,
	`account.nats.default_permissions.sub.allow=["b.x"]`, `account.nats.default_permissions.sub.deny=["a.y"]`,
	`account.nats.default_permissions.resp={"max":2}`, `account.nats.default_permissions={"pub":{},"sub":{}}`,
	`account.nats.default_permissions.pub.allow=["t.{{name()}}"]`,
	`account.nats.default_permissions.pub.deny=["a.x"] & user.nats.sub.deny=["b.x"]`,
	`account.nats.default_permissions.sub.deny=["a.x"] & user.nats.resp={}`,
	`account.nats.default_permissions.pub.deny=["a.x"] & SCOPED`,
	// The valid neighbours of invalidAccounts.
	`account.nats.exports=[{"subject":"e.x","type":"stream"},{"subject":"e.x","type":"service"}]`,
	`account.nats.exports=[{"subject":"e.x","type":"service","service_latency":{"sampling":"headers","results":"r"}}]`,
	`account.nats.exports=[{"subject":"e.x","type":"service","response_type":"Chunked","response_threshold":1000,"allow_trace":true}]`,
	`account.nats.imports=[{"subject":"e.x","type":"stream","account":"<A:unknown>","allow_trace":true}]`,
	`account.nats.imports=[{"subject":"e.x","type":"service","account":"nobody","share":true}]`,
	`account.nats.mappings={"m":[{"subject":"n","weight":60},{"subject":"o","weight":40}]}`,
	`account.nats.mappings={"m":[{"subject":"n","cluster":"one"},{"subject":"o","cluster":"two"}]}`,
	`account.nats.trace={"dest":"trace","sampling":100}`, `account.nats.cluster_traffic="owner"`,
	`account.nats.description="<text*8192>"`, `account.nats.info_url="https://example.invalid/about"`,
	`account.nats.authorization={"xkey":"<X:service>"}`,
}

// Changes to an account that its user's login fails with.
var refusedAccounts = []string{
	`account.iss="<O:stranger>"`, `account.iss="<A:account>"`, `account.iss="<U:user>"`, `account_signing.by="<O:stranger>"`,
	`account_signing.bare=true`, `account_signing.instead="a.b.c"`, `account.sub="<A:stranger>"`, `account.sub="acme"`,
	`account.exp=<now-60>`, `account.nbf=<now+3600>`, `account.nats.type="user"`, `account.nats.type="operator"`,
	`account.nats.version=3`, `account.nats.version=`, `account_signing.v1=true`,
	// Revocations.
	`account.nats.revocations.<U:user>=<now-1000>`, `account.nats.revocations.<U:user>=<now-999>`,
	`account.nats.revocations.*=<now-1000>`, `account.nats.revocations.*=<now+3600>`,
	`account.nats.revocations={"*":<now-1001>,"<U:user>":<now-1000>}`, `account.nats.revocations={"*":<now-1000>,"<U:user>":<now-1001>}`,
	`account.nats.revocations.<U:user>=0 & user.iat=`, `account.nats.revocations.<U:user>=<now+0> & SCOPED`,
	`account.nats.revocations.<U:user>=<now+0> & user.nats.bearer_token=true`,
	// Limits.
	`account.nats.limits.disallow_bearer=true & user.nats.bearer_token=true`, `account.nats.limits.conn=0`, `account.nats.limits.conn=`,
	`account.nats.limits.conn=-2`, `account.nats.limits.subs=0`, `account.nats.limits=`,
}

// Accounts that the library does not decode or that its validation blocks.
var invalidAccounts = []string{
	// JSON of the wrong type.
	`account.exp="1"`, `account.nats.limits=[]`, `account.nats.limits.conn="1"`, `account.nats.limits.wildcards=1`,
	`account.nats.limits.tiered_limits=[]`, `account.nats.revocations=[]`, `account.nats.revocations.*="1"`, `account.nats.tags={}`,
	`account.nats.exports={}`, `account.nats.imports="e"`, `account.nats.mappings=[]`, `account.nats.signing_keys={}`,
	`account.nats.signing_keys=["<A:account-signer>",1,null]`, `account.nats.signing_keys=["<A:account-scoped>"]`,
	`account.nats.strict_signing_key_usage=true`, `account.nats.strict_signing_key_usage=true & account.nats.signing_keys= & account_scope=`,
	`account.nats.default_permissions=[]`, `account.nats.authorization=[]`, `account.nats.trace=1`, `account.nats.description=1`,
	// Exports.
	`account.nats.exports=[null]`, `account.nats.exports=[{"subject":"e"}]`, `account.nats.exports=[{"subject":"e","type":"queue"}]`,
	`account.nats.exports=[{"type":"stream"}]`, `account.nats.exports=[{"subject":"e x","type":"stream"}]`,
	`account.nats.exports=[{"subject":"e..x","type":"stream"}]`, `account.nats.exports=[{"subject":"e.","type":"service"}]`,
	`account.nats.exports=[{"subject":"e","type":"service","response_type":"Many"}]`,
	`account.nats.exports=[{"subject":"e","type":"stream","response_type":"Singleton"}]`,
	`account.nats.exports=[{"subject":"e","type":"stream","allow_trace":true}]`,
	`account.nats.exports=[{"subject":"e","type":"stream","service_latency":{"sampling":1,"results":"r"}}]`,
	`account.nats.exports=[{"subject":"e","type":"service","service_latency":{"sampling":101,"results":"r"}}]`,
	`account.nats.exports=[{"subject":"e","type":"service","service_latency":{"sampling":"all","results":"r"}}]`,
	`account.nats.exports=[{"subject":"e","type":"service","service_latency":{"sampling":1,"results":"r.*"}}]`,
	`account.nats.exports=[{"subject":"e","type":"service","service_latency":{"sampling":1}}]`,
	`account.nats.exports=[{"subject":"e","type":"service","response_threshold":-1}]`,
	`account.nats.exports=[{"subject":"e","type":"stream","response_threshold":1}]`,
	`account.nats.exports=[{"subject":"e.x","type":"stream","account_token_position":2}]`,
	`account.nats.exports=[{"subject":"e.*","type":"stream","account_token_position":3}]`,
	`account.nats.exports=[{"subject":"e.*","type":"stream","account_token_position":1}]`,
	`account.nats.exports=[{"subject":"e.>","type":"stream","account_token_position":2}]`,
	`account.nats.exports=[{"subject":"e.*","type":"stream","account_token_position":-1}]`,
	`account.nats.exports=[{"subject":"e","type":"stream","info_url":"about"}]`,
	`account.nats.exports=[{"subject":"e.*","type":"stream"},{"subject":"e.x","type":"stream"}]`,
	`account.nats.exports=[{"subject":"e","type":"service"},{"subject":"e","type":"service"}]`,
	`account.nats.limits.exports=0 & account.nats.exports=[{"subject":"e","type":"stream"}]`,
	`account.nats.limits.exports=1 & account.nats.limits.wildcards=false & account.nats.exports=[{"subject":"e.*","type":"stream"}]`,
	// Imports. importCases has those with an activation.
	`account.nats.imports=[null]`, `account.nats.imports=[{"subject":"e","account":"<A:other>"}]`,
	`account.nats.imports=[{"subject":"e","type":"stream"}]`, `account.nats.imports=[{"type":"stream","account":"<A:other>"}]`,
	`account.nats.imports=[{"subject":"e","type":"service","account":"<A:other>","allow_trace":true}]`,
	`account.nats.imports=[{"subject":"e","type":"stream","account":"<A:other>","share":true}]`,
	`account.nats.imports=[{"subject":"e","type":"stream","account":"<A:other>","token":"a.b.c"}]`,
	`account.nats.imports=[{"subject":"e","type":"stream","account":"<A:other>","to":"p","local_subject":"l"}]`,
	`account.nats.imports=[{"subject":"e.>","type":"stream","account":"<A:other>","local_subject":"l"}]`,
	`account.nats.imports=[{"subject":"e.*","type":"stream","account":"<A:other>","local_subject":"l"}]`,
	`account.nats.imports=[{"subject":"e.*","type":"stream","account":"<A:other>","local_subject":"l.$2"}]`,
	`account.nats.imports=[{"subject":"e","type":"stream","account":"<A:other>","local_subject":"l x"}]`,
	`account.nats.imports=[{"subject":"e.*","type":"service","account":"<A:other>"},{"subject":"e.x","type":"service","account":"<A:other>"}]`,
	`account.nats.limits.imports=0 & account.nats.imports=[{"subject":"e","type":"stream","account":"<A:other>"}]`,
	// Mappings.
	`account.nats.mappings={"m x":[{"subject":"n"}]}`, `account.nats.mappings={"m":[{"subject":""}]}`,
	`account.nats.mappings={"m":[{"subject":"n","weight":101}]}`, `account.nats.mappings={"m":[{"subject":"n","weight":256}]}`,
	`account.nats.mappings={"m":[{"subject":"n"},{"subject":"o","weight":1}]}`,
	`account.nats.mappings={"m":[{"subject":"n","weight":60,"cluster":"one"},{"subject":"o","weight":60,"cluster":"one"}]}`,
	`account.nats.mappings={"m.*":[{"subject":"n.$2"}]}`, `account.nats.mappings={"m.*":[{"subject":"n.{{unknown(1)}}"}]}`,
	`account.nats.mappings={"m":[{"subject":"n","weight":10},{"subject":"n","weight":10}]}`,
	// Auth callout.
	`account.nats.authorization={"allowed_accounts":["<A:other>"]}`, `account.nats.authorization={"auth_users":["<A:other>"]}`,
	`account.nats.authorization={"auth_users":["<U:user>"],"allowed_accounts":["*","<A:other>"]}`,
	`account.nats.authorization={"auth_users":["<U:user>"],"allowed_accounts":["other"]}`,
	`account.nats.authorization={"auth_users":["<U:user>"],"xkey":"<U:user>"}`,
	// The rest.
	`account.nats.limits.tiered_limits={"":{"mem_storage":1024}}`,
	`account.nats.default_permissions.pub.allow=["a.x one"]`, `account.nats.default_permissions.sub.deny=["a..x"]`,
	`account.nats.signing_keys=["<U:user>"]`, `account_scope.key="<O:operator>"`, `account_scope.kind="other"`, `template.subs="1"`,
	`account.nats.trace={}`, `account.nats.trace={"dest":"trace.*"}`, `account.nats.trace={"dest":"trace","sampling":101}`,
	`account.nats.cluster_traffic="other"`, `account.nats.description="<text*8193>"`, `account.nats.info_url="example.invalid"`,
	`account.nats.info_url="https://"`, `account.nats.info_url="https://example.invalid/<text*8192>"`,
}
