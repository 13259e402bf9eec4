package copies

import (
	"bytes"
	"reflect"
	"testing"

	rules "github.com/formthefog/formation/crdt/copyrules"
	"github.com/formthefog/formation/crdt/stmt"
)

var sender = stmt.Key{1}

func messageOf(t testing.TB, v any) []byte {
	var b bytes.Buffer
	if err := writeMessage(&b, v); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

func TestARequestCarriesOnlyItsSendersRecord(t *testing.T) {
	record := rules.FirstRecord(7, rules.Member{Node: sender, ID: 3}, rules.Sync)
	valid := request{Op: opAccept, ID: "db-0", Origin: 7, Epoch: record.Epoch, Record: record}
	if _, err := readRequest(bytes.NewReader(messageOf(t, valid)), sender); err != nil {
		t.Fatal(err)
	}
	for name, change := range map[string]func(*request){
		"a path as its ID":       func(q *request) { q.ID = "../db-0" },
		"another holder":         func(q *request) { q.Record.Holder.Node = stmt.Key{2} },
		"another origin":         func(q *request) { q.Origin++ },
		"no record":              func(q *request) { q.Record = rules.Record{} },
		"no voter":               func(q *request) { q.Record.Voters = nil },
		"a floor of later times": func(q *request) { q.Floor.Epoch = q.Epoch + 1 },
	} {
		q := valid
		change(&q)
		if _, err := readRequest(bytes.NewReader(messageOf(t, q)), sender); err == nil {
			t.Errorf("a request with %s is accepted", name)
		}
	}
}

func FuzzMessages(f *testing.F) {
	f.Add(messageOf(f, request{Op: opAsk, ID: "db-0"}))
	f.Add(messageOf(f, answer{Refusal: "no\x1b", Voter: rules.Voter{Accepted: rules.FirstRecord(7, rules.Member{Node: sender, ID: 3}, rules.Sync)}}))
	f.Fuzz(func(t *testing.T, data []byte) {
		if q, err := readRequest(bytes.NewReader(data), sender); err == nil && (!idPattern.MatchString(q.ID) || !q.Record.IsZero() && q.Record.Holder.Node != sender) {
			t.Errorf("accepted %+v", q)
		}
		if a, err := readAnswer(bytes.NewReader(data), sender); err == nil && (len(a.Refusal) > maxRefusal || bytes.ContainsAny([]byte(a.Refusal), "\x1b\n")) {
			t.Errorf("accepted %+v", a)
		}
		if m, err := decodeMembership(data); err == nil {
			again, err := encodeMembership(m)
			if back, _ := decodeMembership(again); err != nil || back.ID != m.ID || !reflect.DeepEqual(back.Voter.Floor, m.Voter.Floor) {
				t.Errorf("%+v became %+v, %v", m, back, err)
			}
		}
	})
}
