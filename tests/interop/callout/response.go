package main

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"strings"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

type object = map[string]any

// A change sets the value at a path, such as user.nats.subs. The first part of a path is one of:
//
//	user, response                  the claims of that token
//	user_header, response_header    its header
//	user_signing, response_signing  "by": a stranger, "forged": by a stranger in the issuer's name,
//	                                "v1": without the header
//	send                            "plain": unencrypted, "sealed_by": a stranger, "suffix": appended to
//	                                the token, "instead", "before", "after": other payloads
type change struct {
	Path  string
	Value json.RawMessage
}

func (c change) apply(target object) {
	parts := strings.Split(c.Path, ".")
	for _, part := range parts[:len(parts)-1] {
		inner, isObject := target[part].(object)
		if !isObject {
			inner = object{}
			target[part] = inner
		}
		target = inner
	}
	// jetwake refuses a repeated key, so another spelling replaces the first.
	last := parts[len(parts)-1]
	maps.DeleteFunc(target, func(key string, _ any) bool { return strings.EqualFold(key, last) })
	target[last] = c.Value
}

func text(value any) (decoded string, isSet bool) {
	raw, isSet := value.(json.RawMessage)
	if isSet {
		check(json.Unmarshal(raw, &decoded))
	}
	return decoded, isSet
}

// The claims as the library encodes them.
func encoded(claims jwt.Claims, issuer nkeys.KeyPair) (fields object) {
	must(claims.Encode(issuer))
	check(json.Unmarshal(must(json.Marshal(claims)), &fields))
	return fields
}

// Signs by hand, because the library encodes no invalid claims.
func (s service) sign(parts object, name string) string {
	claims, how, key := parts[name].(object), parts[name+"_signing"].(object), s.issuer
	if how["by"] != nil || how["forged"] != nil {
		key = must(nkeys.CreateAccount())
	}
	if how["by"] != nil {
		claims["iss"] = must(key.PublicKey())
	}
	encode := base64.RawURLEncoding.EncodeToString
	header, payload := encode(must(json.Marshal(parts[name+"_header"]))), encode(must(json.Marshal(claims)))
	signed := header + "." + payload
	if how["v1"] != nil {
		signed = payload
	}
	return header + "." + payload + "." + encode(must(key.Sign([]byte(signed))))
}

func (s service) responses(request *jwt.AuthorizationRequestClaims) (payloads [][]byte) {
	user, response := jwt.NewUserClaims(request.UserNkey), jwt.NewAuthorizationResponseClaims(request.UserNkey)
	user.Audience, response.Audience = "APP", request.Server.ID
	parts := object{"user": encoded(user, s.issuer), "response": encoded(response, s.issuer), "send": object{}}
	for _, name := range []string{"user", "response"} {
		parts[name+"_header"] = object{"typ": jwt.TokenTypeJwt, "alg": jwt.AlgorithmNkey}
		parts[name+"_signing"] = object{}
	}
	var changes []change
	check(json.Unmarshal([]byte(request.ConnectOptions.Name), &changes))
	for _, change := range changes {
		change.apply(parts)
	}
	if fields := parts["response"].(object)["nats"].(object); fields["jwt"] == nil {
		fields["jwt"] = s.sign(parts, "user")
	}

	send := parts["send"].(object)
	suffix, _ := text(send["suffix"])
	payload := []byte(s.sign(parts, "response") + suffix)
	if xkey := s.xkey; xkey != nil && send["plain"] == nil {
		if send["sealed_by"] != nil {
			xkey = must(nkeys.CreateCurveKeys())
		}
		payload = must(xkey.Seal(payload, request.Server.XKey))
	}
	if instead, isSet := text(send["instead"]); isSet {
		payload = []byte(instead)
	}
	if before, isSet := text(send["before"]); isSet {
		payloads = append(payloads, []byte(before))
	}
	payloads = append(payloads, payload)
	if after, isSet := text(send["after"]); isSet {
		payloads = append(payloads, []byte(after))
	}
	return payloads
}
