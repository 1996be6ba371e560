package main

import (
	"encoding/base64"
	"encoding/json"
	"maps"
	"slices"
)

var encode = base64.RawURLEncoding.EncodeToString

// token signs a part of the document with the key of its iss. It signs by hand, because the library
// encodes no invalid claims. These further parts affect the token of a part NAME:
//
//	NAME_header           fields of the header
//	NAME_scope            one more signing key of an account
//	NAME_signing.by       the public key that signs in the issuer's name
//	NAME_signing.v1       lay the claims out and sign them as version 1 does
//	NAME_signing.bare     sign without the header, or with it if false
//	NAME_signing.repeat   a field to write twice
//	NAME_signing.suffix   text to append to the token
//	NAME_signing.instead  text to use in place of the token
func (original *document) token(name string) string {
	d, signing := &document{original.keys, maps.Clone(original.parts)}, name+"_signing."
	// What follows changes only these two levels.
	for _, path := range []string{name, name + ".nats"} {
		if inner, isObject := d.get(path).(object); isObject {
			d.set(path, maps.Clone(inner))
		}
	}
	if instead, isSet := d.get(signing + "instead").(string); isSet {
		return instead
	}
	if keys, isList := d.get(name + ".nats.signing_keys").([]any); isList && d.get(name+"_scope") != nil {
		d.set(name+".nats.signing_keys", append(slices.Clip(keys), d.get(name+"_scope")))
	}
	header, isVersion1 := object{"typ": "JWT", "alg": "ed25519-nkey"}, d.get(signing+"v1") != nil
	if isVersion1 {
		header = object{"typ": "jwt", "alg": "ed25519"}
		d.convertToVersion1(name)
	}
	changedHeader, _ := d.get(name + "_header").(object)
	maps.Copy(header, changedHeader)
	claims := must(json.Marshal(d.get(name)))
	if field := d.text(signing + "repeat"); field != "" {
		again := must(json.Marshal(object{field: d.get(name + "." + field)}))
		claims = slices.Concat(claims[:len(claims)-1], []byte(","), again[1:])
	}
	body := encode(must(json.Marshal(header))) + "." + encode(claims)
	signed := body
	if isBare, isSet := d.get(signing + "bare").(bool); isBare || isVersion1 && !isSet {
		signed = encode(claims)
	}
	return body + "." + encode(d.signer(name+"_signing.by", name+".iss").sign(signed)) + d.text(signing+"suffix")
}

// signer returns the first known key at one of the paths, or else a stranger's.
func (d *document) signer(paths ...string) *key {
	for _, path := range paths {
		if known := d.keys.byPublic[d.text(path)]; known != nil && known.curve == nil {
			return known
		}
	}
	return d.keys.key("A:stranger")
}

func (d *document) convertToVersion1(name string) {
	inner, _ := d.get(name + ".nats").(object)
	delete(inner, "version")
	for _, field := range []string{"type", "tags", "issuer_account"} {
		if value, isSet := inner[field]; isSet {
			d.set(name+"."+field, value)
			delete(inner, field)
		}
	}
	// An activation has its kind in this place.
	if kind, isSet := inner["kind"]; isSet {
		inner["type"] = kind
		delete(inner, "kind")
	}
}
