package main

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/stmt"
)

// The first ship submits its secrets with the instance, and waits until the replica's node, and no
// other, can read them. A second ship changes only the new values. No value appears in the output.
func TestShipWithSecrets(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	pack := putPack(t, kit.DefaultDir("", os.Getenv).Store(), h.owner).String()
	file := filepath.Join(h.dir, "tls.key")
	must(t, os.WriteFile(file, []byte("line\n"+hunter+"\n"), 0o600))
	// A node claims the replica as soon as the instance exists. The secrets must exist by then.
	var taken atomic.Bool
	var first []crdt.Secret
	h.daemon.status = func(v *crdt.View, s appspec.Spec) (string, string) {
		if !taken.Swap(true) {
			first = v.Secrets(s.ID)
			h.addClaim(testKey(2), s.ID, 0, crdt.ClaimLaunching)
			return api.StatusPending, ""
		}
		if all := v.Secrets(s.ID); len(all) > 0 && len(all[0].To) == 0 {
			return api.StatusPending, crdt.AwaitsSecrets
		}
		return api.StatusSuccess, ""
	}
	ship := func(args ...string) (id, said string) {
		t.Helper()
		code, out, talk := h.formWithStdin(hunter+"\n", append([]string{"ship", pack, "--replicas", "1", "--hold", "1m"}, args...)...)
		if code != api.ExitOK || strings.Contains(out+talk, hunter) || strings.Contains(talk, "warning: no node has received") {
			t.Fatalf("exit %d, %q, %q", code, out, talk)
		}
		lines := strings.Fields(out)
		return lines[len(lines)-1], talk
	}
	id, _ := ship("--secret", "tls.key="+file, "--secret-env", "DB")
	if len(first) != 2 || first[0].Name != "DB" || !first[0].Env || first[1].Name != "tls.key" || first[1].Env {
		t.Fatalf("the instance first appeared with the secrets %+v, want DB as a variable and tls.key as a file", first)
	}
	for name, value := range map[string]string{"DB": hunter, "tls.key": "line\n" + hunter + "\n"} {
		if got := secretReaders(t, h.secret(id, name), value, 1, 2, 3); string(got) != "\x01\x02" {
			t.Errorf("readers of %s: %v, want the owner and the node that runs it", name, got)
		}
	}

	sum := h.secret(id, "tls.key").Sum
	again, said := ship("--secret", "tls.key="+file, "--secret-env", "DB")
	if again != id || !strings.Contains(said, "is already up to date") || h.secret(id, "tls.key").Sum != sum {
		t.Errorf("repeating the same ship should change nothing: instance %s, %q", again, said)
	}
	must(t, os.WriteFile(file, []byte("other"), 0o600))
	ship("--secret", "tls.key="+file)
	if got := secretReaders(t, h.secret(id, "tls.key"), "other", 1, 2, 3); string(got) != "\x01\x02" {
		t.Errorf("readers of the new value: %v, want the owner and the instance's node", got)
	}
	if got := secretReaders(t, h.secret(id, "DB"), hunter, 1, 2, 3); string(got) != "\x01\x02" || !h.secret(id, "DB").Env {
		t.Errorf("the secret that this ship did not name should be unchanged; its readers are %v", got)
	}

	// A new variable needs a restart; a new file does not.
	restarts := func() uint64 {
		spec, ok := h.daemon.View().Instance(id)
		if !ok {
			t.Fatal("the instance is gone")
		}
		return spec.Restart
	}
	before := restarts()
	env := filepath.Join(h.dir, ".env")
	must(t, os.WriteFile(env, []byte("MODE=new\n"), 0o600))
	_, said = ship("--env-file", env)
	if restarts() != before+1 || !strings.Contains(said, "keeps variables that this ship does not name: DB\nhint: to remove one: form secret rm web DB") {
		t.Errorf("a new variable caused %d restarts, want 1 and a hint about DB; stderr %q", restarts()-before, said)
	}
	ship("--env-file", env)
	if restarts() != before+1 {
		t.Error("shipping unchanged variables restarted the instance")
	}
}

// If form exits before a node has claimed a replica, it prints the next step.
func TestShipWarnsOfUndeliveredSecrets(t *testing.T) {
	h := newHome(t)
	h.daemon.listen(t)
	pack := putPack(t, kit.DefaultDir("", os.Getenv).Store(), h.owner).String()
	h.daemon.wanted = 1
	must(t, h.daemon.SetNode(t.Context(), crdt.Node{Addrs: h.daemon.addrs, Holds: []string{pack}}))
	code, out, talk := h.formWithStdin(hunter, "ship", pack, "--secret", "DB", "--hold", "50ms")
	if code != api.ExitOK || !strings.Contains(talk, "no node has received the secrets") {
		t.Fatalf("exit %d, %q, %q", code, out, talk)
	}
	if strings.Contains(talk, "the swarm no longer needs the copy that form has") {
		t.Errorf("and says %q", talk)
	}
	mine := h.daemon.View().InstancesOf(stmt.KeyOf(h.owner))
	if len(mine) != 1 || !strings.Contains(talk, "form secret sync "+mine[0].ID) {
		t.Errorf("%d instances; %q", len(mine), talk)
	}
	if got := secretReaders(t, h.secret(mine[0].ID, "DB"), hunter, 1, 2); string(got) != "\x01" {
		t.Errorf("readers %v, want the owner", got)
	}
}

// Invalid secrets are refused before anything is built or submitted.
func TestShipRefusesSecrets(t *testing.T) {
	h := newHome(t)
	big := filepath.Join(h.dir, "big")
	must(t, os.WriteFile(big, make([]byte, crdt.MaxSecretValue+1), 0o600))
	var many []string
	for i := range appspec.MaxSecrets + 1 {
		many = append(many, fmt.Sprintf("--secret K%d=%s", i, big))
	}
	for _, tc := range []struct {
		stdin, args string
		code        int
		talk        string
	}{
		{"", "--secret KEY", api.ExitUsage, "into form ship --secret KEY, or use --secret KEY=FILE"},
		{"x", "--secret a/b", api.ExitUsage, "is not a valid secret name"},
		{"x", "--secret =" + big, api.ExitUsage, "is not a valid secret name"},
		{"x", "--secret-env tls.key", api.ExitUsage, "is not a valid variable name"},
		{"x\x00y", "--secret-env KEY", api.ExitUsage, "zero byte"},
		{"x", "--secret A --secret B", api.ExitUsage, "--secret B=FILE"},
		{"x", "--secret A --secret-env A=" + big, api.ExitUsage, "given twice"},
		{"x", "--secret A=", api.ExitUsage, "names no file"},
		{"x", "--secret A=" + big, api.ExitUsage, "longer than"},
		{"x", "--secret A=" + big + ".not", api.ExitNotFound, "big.not"},
		{"", strings.Join(many, " "), api.ExitUsage, "at most"},
	} {
		code, out, talk := h.formWithStdin(tc.stdin, append([]string{"ship", h.dir}, strings.Fields(tc.args)...)...)
		if code != tc.code || out != "" || !strings.Contains(talk, tc.talk) {
			t.Errorf("ship %.80s: exit %d, %q, %.300q", tc.args, code, out, talk)
		}
	}
	if n := len(h.daemon.View().Instances()); n != 0 {
		t.Errorf("%d instances", n)
	}
}
