//go:build e2e

package e2e

import (
	"encoding/json"
	"fmt"
	"os"
	"reflect"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/sitepass"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// This file has the formats that came after 0381f0be, as the programs of bac285a6 write them.

const releasedCompose = `name: blog
services:
  db:
    build: .
    mem_limit: 256m
    volumes: ["data:/data"]
  web:
    build: .
    mem_limit: 256m
    depends_on: [db]
volumes: {data: {}}
`

// busyOwner has deleted so many instances that a cutoff replaces its oldest deletions.
var busyOwner = testKey(94)

// releasedAnswers are the commands whose answers the released form leaves in answers.json.
var releasedAnswers = []string{"releases db", "releases box", "secret ls box"}

// useLaterFormats adds these to the instances of useLastRelease:
//   - box, with two releases, and a fence, hosts and a password that its owner has set afterwards;
//   - gone, which had such protection, and is deleted;
//   - nap, which sleeps;
//   - the project blog, with a backup;
//   - an owner with a cutoff.
func (s *releasedSwarm) useLaterFormats(u user) {
	t := s.t
	for _, name := range []string{"box", "gone"} {
		u.with("tulip").must("ship", s.packs["first"], "--name", name, "--replicate", "off", "--env", "COLOUR=red", "--secret-env", "TOKEN",
			"--on", s.nodes[1].peer, "--egress", "a.test,b.test", "--wait")
		u.writeRow(name, "saved")
		u.with("open sesame").must("site", "password", "set", name)
		u.must("update", name, "--egress", "a.test", "--isolated", "--on", s.nodes[1].peer+","+s.nodes[2].peer)
	}
	u.must("rm", "--yes", "gone")
	u.with("daisy").must("ship", s.packs["second"], "--name", "box", "--env", "COLOUR=blue", "--secret-env", "TOKEN", "--wait")

	u.must("ship", s.packs["first"], "--name", "nap", "--replicate", "off", "--sleep", "10s", "--wait")
	u.writeRow("nap", "dream")

	u.must("base", "import", s.file("base.car"), "--name", "debian:13-base")
	writeProjectFile(t, s.file("blog/Dockerfile"), "FROM scratch\nCOPY Dockerfile /app\nCMD [\"/app\"]\n")
	writeProjectFile(t, s.file("blog/compose.yaml"), releasedCompose)
	u.must("up", "-d", "-f", s.file("blog/compose.yaml"))
	u.awaitStandbys("blog-db")
	u.writeRow("blog-db", "post")
	u.must("backups", "set", "--project", "blog", "--to", s.file("scheduled/blog"))
	u.must("backups", "now", "--project", "blog")

	s.makeCutoff(u)
	u.awaitSleep("nap")

	answers := map[string]any{}
	for _, command := range releasedAnswers {
		answers[command] = u.readJSON(command)
	}
	for _, name := range []string{"db", "vault", "box", "nap", "blog-db", "blog-web"} {
		answers["inspect "+name] = map[string]any{"spec": u.readJSON("inspect " + name).(map[string]any)["spec"]}
	}
	text, err := json.Marshal(answers)
	must(t, err)
	must(t, os.WriteFile(s.file("answers.json"), text, 0o600))
}

// checkLaterFormats fails unless the swarm has all that useLaterFormats gave it. It changes nothing.
func (s *releasedSwarm) checkLaterFormats(u user) {
	t := s.t
	t.Helper()
	text, err := os.ReadFile(s.file("answers.json"))
	must(t, err)
	var answers map[string]any
	must(t, json.Unmarshal(text, &answers))
	for command, want := range answers {
		s.eventually(releasedPatience, "the answer of form "+command, func() error {
			if got := u.readJSON(command); !hasAllOf(got, want) {
				return fmt.Errorf("got %v\nwant %v", got, want)
			}
			return nil
		})
	}
	for name, row := range map[string]string{"box": "saved", "nap": "dream", "blog-db": "post"} {
		u.awaitRow(name, row)
	}
	u.wantToken("box", "daisy")
	busy := u.asBusyOwner()
	busy.wantOutput("ls", "kept", "later")
	for _, m := range s.nodes {
		if m.storesRound(1) || !m.storesRound(3) {
			t.Errorf("%s has lost the cutoff, or the deletions after it", m.dir)
		}
	}
}

// checkLaterWaysBack uses the records and the backup of useLaterFormats.
func (s *releasedSwarm) checkLaterWaysBack(u user) {
	t := s.t
	t.Helper()
	protected := u.instance("box").Spec
	wantProtection := func(name string) {
		got := u.instance(name).Spec
		if got.Fence != protected.Fence || !slices.Equal(got.Operators, protected.Operators) || got.Labels[sitepass.Label] == "" {
			t.Errorf("%s has %+v, want the fence, the hosts and the password of %+v", name, got, protected)
		}
	}
	u.must("rollback", "box", "--wait")
	u.wantFirstRelease("box")
	wantProtection("box")

	u.must("ship", u.instance("nap").Pack, "--name", "gone", "--wait") // the volumes may be too old by now, unlike the record
	wantProtection("gone")

	u.must("rm", "--yes", "blog-db", "blog-web")
	u.must("restore", s.file("scheduled/blog"), "--project", "blog", "--yes")
	u.awaitRow("blog-db", "post")
	u.must("wait", "blog-web")
	u.awaitSleep("nap")
}

func (u user) readJSON(command string) (answer any) {
	u.f.t.Helper()
	must(u.f.t, json.Unmarshal([]byte(u.must(strings.Fields(command+" --json")...)), &answer))
	return answer
}

// hasAllOf compares two decoded answers. The objects of got may have further keys.
func hasAllOf(got, want any) bool {
	switch want := want.(type) {
	case map[string]any:
		object, _ := got.(map[string]any)
		for key, value := range want {
			if !hasAllOf(object[key], value) {
				return false
			}
		}
		return true
	case []any:
		list, _ := got.([]any)
		return slices.EqualFunc(list, want, hasAllOf)
	}
	return reflect.DeepEqual(got, want)
}

// awaitRow waits for a guest that answers, and then wants the row on its volumes.
func (u user) awaitRow(name, row string) {
	u.f.t.Helper()
	u.f.eventually(releasedPatience, name+" to answer", func() error {
		_, err := u.readRow(name, "volumes")
		return err
	})
	u.wantRow(name, "volumes", row)
}

func (u user) awaitSleep(name string) {
	u.f.t.Helper()
	u.f.eventually(releasedPatience, name+" to sleep", func() error {
		if all := u.instance(name).Replicas; len(all) != 1 || !all[0].Asleep {
			return fmt.Errorf("%+v", all)
		}
		return nil
	})
}

func (u user) asBusyOwner() user {
	u.extra = append(slices.Clone(u.extra), "FORM_KEY_FILE="+u.f.dir+"/busy.key")
	return u
}

// makeCutoff gives busyOwner an instance, and then three rounds of deletions. Its next ship replaces the first round.
func (s *releasedSwarm) makeCutoff(u user) {
	must(s.t, keystore.Save(s.file("busy.key"), busyOwner, nil))
	ship := func(name string) {
		u.asBusyOwner().must("ship", s.packs["first"], "--name", name, "--replicate", "off", "--on", "any", "--wait")
	}
	ship("kept")
	for _, m := range s.nodes {
		node, network := m.dial()
		for round := byte(1); round <= 3; round++ {
			for segment := range byte(8) {
				page := map[string][]appspec.DocID{"dead": {{segment << 5, round}}}
				raw, err := stmt.SignBody(busyOwner, stmt.Statement{Kind: stmt.KindOwner, Network: network, Epoch: uint64(round)}, page)
				must(s.t, err)
				_, err = node.Submit(s.t.Context(), [][]byte{raw})
				must(s.t, err)
			}
		}
	}
	ship("later")
}

func (m *member) dial() (*api.Client, stmt.NetworkID) {
	c := api.NewClient(api.UnixDialer(m.socket()))
	self, err := c.Node(m.f.t.Context())
	must(m.f.t, err)
	return c, self.Network.NetworkID()
}

// storesRound reports whether the node has a round of busyOwner's deletions.
func (m *member) storesRound(round uint64) bool {
	node, network := m.dial()
	raws, err := node.OwnerStatements(m.f.t.Context(), stmt.KeyOf(busyOwner))
	must(m.f.t, err)
	return slices.ContainsFunc(raws, func(raw []byte) bool {
		st, err := stmt.Peek(raw, network)
		must(m.f.t, err)
		return st.Kind == stmt.KindOwner && st.Epoch == round
	})
}
