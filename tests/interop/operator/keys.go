package main

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/nats-io/nkeys"
)

var keyPrefixes = map[byte]nkeys.PrefixByte{
	'O': nkeys.PrefixByteOperator, 'A': nkeys.PrefixByteAccount, 'U': nkeys.PrefixByteUser, 'X': nkeys.PrefixByteCurve,
}

// A keyring derives keys from the seed, its owner, and names such as A:account, whose letter is the
// kind of the key. Operator keys are the same in all keyrings.
type keyring struct {
	owner            string
	byName, byPublic map[string]*key
}

type key struct {
	name, public string
	private      ed25519.PrivateKey
	// Only a key of kind X has this, in place of private.
	curve nkeys.KeyPair
	// It is one of placeholders, and has no private key.
	isPlaceholder bool
}

// Points that have no private key, by the names of their keys. All but the last have a small order as
// Ed25519 keys, and the first three also as curve keys.
var placeholders = map[string]string{
	"zero":               strings.Repeat("00", 32),
	"identity":           "01" + strings.Repeat("00", 31),
	"order-2":            "ec" + strings.Repeat("ff", 30) + "7f",
	"order-8":            "26e8958fc2b227b045c3f489f2ef98f0d5dfac05d3c63339b13802886d53fc05",
	"negative-order-8":   "c7176a703d4dd84fba3c0b760d10670f2a2053fa2c39ccc64ec7fd7792ac03fa",
	"negative-identity":  "01" + strings.Repeat("00", 30) + "80",
	"unreduced-zero":     "ed" + strings.Repeat("ff", 30) + "7f",
	"unreduced-identity": "ee" + strings.Repeat("ff", 30) + "7f",
	"unreduced-three":    "f0" + strings.Repeat("ff", 30) + "7f",
}

func newKeyring(owner string) *keyring {
	return &keyring{owner, map[string]*key{}, map[string]*key{}}
}

func (ring *keyring) key(name string) *key {
	if known := ring.byName[name]; known != nil {
		return known
	}
	owner, prefix := ring.owner, keyPrefixes[name[0]]
	if prefix == nkeys.PrefixByteOperator {
		owner = ""
	}
	secret, derived := sha256.Sum256(fmt.Appendf(nil, "%d/%s/%s", *seed, owner, name)), &key{name: name}
	if point, isPlaceholder := placeholders[name[2:]]; isPlaceholder {
		derived.isPlaceholder = true
		derived.public = string(must(nkeys.Encode(prefix, must(hex.DecodeString(point)))))
	} else if prefix == nkeys.PrefixByteCurve {
		derived.curve = must(nkeys.FromCurveSeed(must(nkeys.EncodeSeed(prefix, secret[:]))))
		derived.public = must(derived.curve.PublicKey())
	} else {
		derived.private = ed25519.NewKeyFromSeed(secret[:])
		derived.public = string(must(nkeys.Encode(prefix, derived.private.Public().(ed25519.PublicKey))))
	}
	ring.byName[name], ring.byPublic[derived.public] = derived, derived
	return derived
}

func (k *key) sign(text string) []byte {
	if k.isPlaceholder {
		// This signature fits every text for each encoding of the identity.
		return must(hex.DecodeString(placeholders["identity"] + placeholders["zero"]))
	}
	return ed25519.Sign(k.private, []byte(text))
}

// abbreviate replaces the public keys in a text with their names.
func (ring *keyring) abbreviate(text string) string {
	for public, k := range ring.byPublic {
		text = strings.ReplaceAll(text, public, "<"+k.name+">")
	}
	return text
}
