package main

import (
	"fmt"
	"slices"
	"strings"
)

// The subjects that both accounts publish to: e is exported, and the others are local names.
var importSubjects = []string{"e.x", "e.y", "e.x.y", "e.<A:importer>", "e.<A:stranger>", "e.<A:importer>.y",
	"l", "l.x", "l.x.y", "l.y.x", "p.e.x", "m.x"}

// A link is an exporting and an importing account, each with a client that subscribes to everything.
type link struct {
	trial              *trial
	document           *document
	exporter, importer *client
	// The last token of each account.
	pushed map[string]string
}

func importCases() (cases []testCase) {
	add := func(kinds string, crosses bool, variations []string) {
		for kind := range strings.FieldsSeq(kinds) {
			for _, changes := range variations {
				cases = append(cases, testCase{"import", kind + ": " + changes, standard, func(t *trial) {
					t.require(t.tryImport(kind, changes), crosses, "a message crosses in the end")
				}})
			}
		}
	}
	add("stream service", true, crossingImports)
	add("stream service", false, blockedImports)
	add("stream", true, crossingStreamImports)
	add("service", true, crossingServiceImports)
	return cases
}

// tryImport returns whether a message crosses after the last push.
func (t *trial) tryImport(kind, changes string) bool {
	first, update, hasUpdate := strings.Cut(changes, " => ")
	l := t.linkAccounts(kind, first)
	if l == nil {
		return false
	}
	if crosses := l.probe("at first"); !hasUpdate {
		return crosses
	}
	l.document.apply(importAbbreviations.Replace(update))
	l.pushChanged("update")
	return l.probe("after the update")
}

// linkAccounts returns nil if the importer is refused.
func (t *trial) linkAccounts(kind, changes string) *link {
	d := newDocument(t.keys, accountClaims("exporter"), accountClaims("importer"),
		userClaims("provider", "exporter"), userClaims("consumer", "importer"),
		fmt.Sprintf(`export={"type":%q,"subject":"e.>"} & import={"type":%[1]q,"subject":"e.>","account":"<A:exporter>"}`, kind),
		fmt.Sprintf(`activation={"iss":"<A:exporter>","sub":"<A:importer>","iat":<now-1000>,
			"nats":{"type":"activation","version":2,"kind":%q,"subject":"e.>"}}`, kind),
		importAbbreviations.Replace(changes))
	l := &link{trial: t, document: d, pushed: map[string]string{}}
	l.pushChanged("push")
	if l.exporter, l.importer = t.mustLogIn(d, "provider"), t.logIn("consumer", d, "consumer"); l.importer == nil {
		return nil
	}
	for _, c := range []*client{l.exporter, l.importer} {
		c.send("SUB > all")
		t.observe("subscribing", c)
	}
	return l
}

// pushChanged pushes only the accounts that have changed, so that the server itself must check the other.
func (l *link) pushChanged(step string) {
	d := l.document
	if d.get("activated") != nil {
		d.set("import.token", d.token("activation"))
	}
	for _, side := range []string{"export", "import"} {
		account, list := side+"er", []any{}
		if entry := d.get(side); entry != nil {
			list = append(list, entry)
		}
		if d.set(account+".nats."+side+"s", list); d.token(account) != l.pushed[account] {
			l.trial.record(step+" of the "+account, l.trial.push(d.reissue(account), account))
			l.pushed[account] = d.token(account)
		}
	}
}

// probe sends requests in both directions, responds twice to each, and returns whether any has crossed.
func (l *link) probe(step string) (crosses bool) {
	t := l.trial
	for _, pair := range [][2]*client{{l.exporter, l.importer}, {l.importer, l.exporter}} {
		sender, receiver := pair[0], pair[1]
		receiver.takeMessages()
		for number, subject := range importSubjects {
			sender.publish(t.keys.expand(subject), fmt.Sprint("reply.", number), "sent to "+subject)
		}
		t.observe(step+", sending", sender)
		t.observe(step+", receiving", receiver)
		for _, request := range receiver.takeMessages() {
			crosses = true
			if request.reply != "" {
				receiver.publish(request.reply, "", "first")
				receiver.publish(request.reply, "", "second")
			}
		}
		t.observe(step+", responding", receiver)
		t.observe(step+", responses", sender)
	}
	return crosses
}

// crosses sends a message in both directions, and records nothing.
func (l *link) crosses() bool {
	clients := []*client{l.exporter, l.importer}
	for _, c := range clients {
		c.publish("e.x", "", "")
		c.flush()
	}
	l.exporter.flush()
	return len(slices.Concat(l.exporter.take(), l.importer.take())) > 0
}
