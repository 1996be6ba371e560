package main

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"
)

type object = map[string]any

// A document holds the claims of several tokens as JSON, so that a case can make any of them invalid.
//
// Changes are separated by " & ". Each is PATH=JSON, such as user.nats.subs=3, or PATH= to remove the
// value. Both sides can contain these placeholders:
//
//	<A:name>      a public key; see keyring
//	<now-60>      the start of the run in Unix seconds, with an offset
//	<clock+2h>    the same as a time of day in UTC
//	<text*100>    so many letters
type document struct {
	keys  *keyring
	parts object
}

const and = " & "

var (
	runStart    = time.Now()
	placeholder = regexp.MustCompile(`<([OAUX]:|now|clock|text\*)([-+\w]+)>`)
)

func newDocument(keys *keyring, changes ...string) *document {
	return (&document{keys, object{}}).apply(changes...)
}

func (ring *keyring) expand(text string) string {
	return placeholder.ReplaceAllStringFunc(text, func(whole string) string {
		match := placeholder.FindStringSubmatch(whole)
		switch kind, argument := match[1], match[2]; kind {
		case "now":
			return fmt.Sprint(runStart.Unix() + must(strconv.ParseInt(argument, 10, 64)))
		case "clock":
			return runStart.UTC().Add(must(time.ParseDuration(argument))).Format(time.TimeOnly)
		case "text*":
			return strings.Repeat("x", must(strconv.Atoi(argument)))
		default:
			return ring.key(kind + argument).public
		}
	})
}

func (d *document) apply(changes ...string) *document {
	for change := range strings.SplitSeq(strings.Join(changes, and), and) {
		if change == "" {
			continue
		}
		path, text, _ := strings.Cut(d.keys.expand(change), "=")
		if text == "" {
			parent, last := d.parent(path)
			delete(parent, last)
			continue
		}
		var value any
		decoder := json.NewDecoder(strings.NewReader(text))
		decoder.UseNumber()
		if err := decoder.Decode(&value); err != nil || decoder.More() {
			panic("the change is not valid JSON: " + change)
		}
		d.set(path, value)
	}
	return d
}

// parent returns the object that holds the value at a path, and creates it if necessary.
func (d *document) parent(path string) (parent object, last string) {
	steps, parent := strings.Split(path, "."), d.parts
	for _, step := range steps[:len(steps)-1] {
		inner, isObject := parent[step].(object)
		if !isObject {
			inner = object{}
			parent[step] = inner
		}
		parent = inner
	}
	return parent, steps[len(steps)-1]
}

func (d *document) set(path string, value any) {
	parent, last := d.parent(path)
	parent[last] = value
}

// get returns the value at a path, or nil.
func (d *document) get(path string) any {
	var value any = d.parts
	for step := range strings.SplitSeq(path, ".") {
		inner, _ := value.(object)
		value = inner[step]
	}
	return value
}

// text returns the string at a path, or an empty one.
func (d *document) text(path string) string {
	text, _ := d.get(path).(string)
	return text
}
