//go:build e2e

package e2e

import (
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/keystore"
	"github.com/formthefog/formation/cmd/internal/protocol/rootkey"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/testing/browsertest"
)

// These are the steps of TestE2EConsoleNodes on the page of members.

// inviteOwner creates a ticket in the console, and joins with the command that the console shows. t must
// outlive the new owner's kit.
func inviteOwner(t *testing.T, f *fleet, b consoleTab, review func(string)) (user, string) {
	b.visit("members")
	b.Press("Invite…")
	b.See("read its memory, disks and secrets")
	b.Choose("Valid for", "7 days")
	b.Fill("Replicas", "3")
	b.Fill("Memory", "2 GiB")
	review("members-invite")
	b.Press("Create ticket")
	words := b.commandInDialog("form kit init")
	b.SeeNo("formd run --join")
	review("members-ticket")
	b.Press("Done")
	b.SeeNo(words[len(words)-1][:40])
	owner, key := f.user("FORM_PEER="+f.nodes[0].addr).withOwnKit(t, words[3:]...)
	owner.must("ls") // joins
	return owner, key
}

func ticketOf(t *testing.T, u user, member string) api.InviteInfo {
	t.Helper()
	list := jsonOf[[]api.InviteInfo](t, u, "net", "invite", "ls")
	at := slices.IndexFunc(list, func(i api.InviteInfo) bool {
		return slices.ContainsFunc(i.Members, func(k stmt.Key) bool { return k.String() == member })
	})
	if at < 0 {
		t.Fatalf("%s has joined with no ticket of %+v", member, list)
	}
	return list[at]
}

func (r *nodesRig) invite(t *testing.T, b consoleTab) {
	r.guest, r.guestKey = inviteOwner(r.f.t, r.f, b, b.review)
	got := ticketOf(t, r.me, r.guestKey)
	if days := time.Until(*got.Expires).Hours() / 24; days < 6.9 || days > 7 || !slices.Equal(got.Roles, []string{"owner"}) || got.Quota != (api.Quota{Replicas: 3, Memory: 2 << 30}) {
		t.Errorf("the ticket lasts %.1f days: %+v", days, got)
	}
}

// wantEnabled waits until a tab of an app has loaded, and has exactly these enabled buttons. The others must say why.
func (b consoleTab) wantEnabled(tab, labels string) {
	b.t.Helper()
	b.Await("the tab "+tab+" to enable only "+labels, `(() => {
		const buttons = [...document.querySelectorAll(".action > button:first-child")];
		return document.querySelector("main [aria-current]")?.href.endsWith(`+browsertest.Quote(tab)+`) && !document.querySelector("p.loading") &&
			buttons.filter((b) => !b.disabled || !b.title || b.title.includes("not known yet")).map((b) => b.textContent).join() === `+browsertest.Quote(labels)+`;
	})()`)
}

func (r *nodesRig) limitedKeys(t *testing.T, b consoleTab) {
	ci, key := r.f.via(r.berlin).withOwnKit(t)
	r.me.must("key", "device", "add", key, "--name", "ci", "--may", "deploy:web")
	b.visit("members")
	b.See("deploy:web", "1 of 3")
	b.review("members")
	b.Press("Show nodes too")
	b.See("paris")

	ci.extra = append(ci.extra, "FORM_OWNER="+r.me.instance("web").Owner.String())
	b.load(ci.startConsole(t, t.TempDir()).link)
	b.visit("members")
	b.See("deploy:web", "This console uses a limited key")
	b.SeeNo("Remove key…")
	b.visit("nodes/" + r.berlin.peer)
	b.See("web/0", "The present use is missing", "A limited key cannot vouch", "A limited key cannot drain")
	b.visit("apps/web/trust")
	b.See("Its owner", "This limited key may only deploy this app")
	b.wantReader("The owner", "Memory Disk Secrets Shell Traffic Logs Files Settings")
	for tab, enabled := range map[string]string{"secrets": "", "terminal": "", "data": "", "jobs": ",Add a job…"} {
		b.visit("apps/web/" + tab)
		b.wantEnabled(tab, "Restart,Stop,Scale…"+enabled)
	}
	r.me.must("key", "device", "add", key, "--may", "shell:web")
	b.load(ci.startConsole(t, t.TempDir()).link)
	b.visit("apps/web/terminal")
	b.wantEnabled("terminal", "Open a terminal")
	b.visit("deploy/web")
	b.See("This key lacks the scope deploy:web")

	late, lateKey := r.f.via(r.berlin).withOwnKit(t)
	late.extra = append(late.extra, "FORM_OWNER="+r.me.instance("web").Owner.String())
	r.me.must("key", "device", "add", lateKey, "--may", "deploy:web")
	b.load(late.startConsole(t, t.TempDir()).link)
	b.visit("apps/web/secrets")
	b.wantEnabled("secrets", "Restart,Stop,Scale…")
	r.me.must("key", "device", "rm", lateKey)
	b.See("the owner has revoked the key")
	b.wantEnabled("secrets", "")

	b.load(r.f.user("FORM_API=unix://"+r.paris.socket(), "XDG_CONFIG_HOME="+t.TempDir()).startConsole(t, t.TempDir()).link)
	for _, tab := range []string{"terminal", "data", "jobs"} {
		b.visit("apps/" + r.me.instance("web").ID + "/" + tab)
		b.wantEnabled(tab, "")
	}
	b.See("This console has no key to sign with")

	b.load(r.link())
	b.visit("members")
	b.Press("Remove key…")
	b.See("you can never add that key again")
	b.Fill("Type ci to confirm", "ci")
	b.confirmDialog("Remove")
	if left := jsonOf[[]any](t, r.me, "key", "device", "ls"); len(left) > 0 {
		t.Errorf("keys: %+v", left)
	}
}

func (r *nodesRig) limitAndRemove(t *testing.T, b consoleTab) {
	b.load(r.link())
	b.visit("members")
	if text := b.failureOfAction("members.set-quota", `{key: "`+r.guestKey+`", limits: {memory: "128M"}}`); !strings.Contains(text, "would stop replicas") {
		t.Errorf("a quota that stops replicas unasked: %q", text)
	}
	if text := b.failureOfAction("members.remove", `{key: "`+r.paris.peer+`"}`); !strings.Contains(text, "is a node") {
		t.Errorf("removing a node without its plan: %q", text)
	}
	b.See(endOfKey(r.guestKey))
	b.PressBeside("Quota…", endOfKey(r.guestKey))
	b.See("--max-replicas 3 --max-memory 2G")
	b.Fill("Memory", "1,5G")
	b.See(`--max-memory: "1,5G"`)
	b.Fill("Memory", "128M")
	b.See("has 256 MiB of memory and may have 128 MiB")
	b.review("members-quota")
	b.confirmDialog("Lower and stop replicas")
	if got := memberOf(t, r.me, r.guestKey).Quota; got != (api.Quota{Replicas: 3, Memory: 128 << 20}) {
		t.Errorf("the lowered quota is %+v", got)
	}
	b.See("of 128 MiB")
	manageOwner(t, b, r.me, r.guestKey, b.review, "1 instance of this owner will stop: shop")
}

// manageOwner changes the quota of an owner from inviteOwner, removes it, admits it again, and revokes its ticket.
func manageOwner(t *testing.T, b consoleTab, founder user, key string, review func(string), removalTexts ...string) {
	end, ticket := endOfKey(key), endOfKey(ticketOf(t, founder, key).Invite.String())
	b.See(end)
	b.PressBeside("Quota…", end)
	b.Fill("Memory", "")
	b.Fill("CPUs", "4")
	b.confirmDialog("Save")
	if got := memberOf(t, founder, key).Quota; got != (api.Quota{Replicas: 3, CPUs: 4}) {
		t.Errorf("the quota is %+v", got)
	}

	b.PressBeside("Remove…", end)
	b.See(removalTexts...)
	b.Fill("Type "+end+" to confirm", end)
	review("members-remove")
	b.confirmDialog("Remove")
	if m := memberOf(t, founder, key); !m.Removed {
		t.Errorf("after the removal: %+v", m)
	}
	b.Press("Admit again…")
	b.See("will have at most 3 replicas, 2 GiB of memory", "gets its instances back")
	b.confirmDialog("Admit")
	if m := memberOf(t, founder, key); !slices.Contains(m.Roles, "owner") || m.Quota != (api.Quota{Replicas: 3, Memory: 2 << 30}) {
		t.Errorf("admitted again, it should have its ticket's limits: %+v", m)
	}

	_, stranger := founder.f.via(founder.f.nodes[0]).withOwnKit(t)
	b.Press("Admit a key…")
	b.Fill("Peer ID", hostileText)
	b.See("run this on the owner's machine")
	b.Fill("Peer ID", stranger)
	b.Choose("Role", "Operator")
	b.Fill("Apps", "2")
	b.See("will have at most 2 apps")
	review("members-admit")
	b.confirmDialog("Admit")
	if m := memberOf(t, founder, stranger); !slices.Contains(m.Roles, "operator") || m.Quota != (api.Quota{Instances: 2}) {
		t.Errorf("admitted: %+v", m)
	}

	b.Press("Admit a key…")
	b.Fill("Peer ID", key)
	b.Fill("Apps", "2")
	b.Fill("Replicas", "0")
	b.See("will have at most 2 apps, 2 GiB of memory", "--max-instances 2 --max-replicas 0 --max-memory 2G")
	b.confirmDialog("Admit")
	if got := memberOf(t, founder, key).Quota; got != (api.Quota{Instances: 2, Memory: 2 << 30}) {
		t.Errorf("a present member should keep the limits whose fields are empty: %+v", got)
	}

	b.PressBeside("Revoke…", "…"+ticket+"valid")
	b.confirmDialog("Revoke")
	if !ticketOf(t, founder, key).Revoked || !slices.Contains(memberOf(t, founder, key).Roles, "owner") {
		t.Error("the ticket should be revoked, and its member should stay")
	}
}

// asLaptopFounder uses a network as form node add founds it: no node has the root key.
func (*nodesRig) asLaptopFounder(t *testing.T, b consoleTab) {
	f, keyFile := emptyFleet(t), filepath.Join(t.TempDir(), "key")
	f.user().must("key", "new", "--no-password", "--out", keyFile)
	key, err := keystore.Load(keyFile, nil)
	must(t, err)
	root, err := rootkey.Derive(key)
	must(t, err)
	network := stmt.Ticket{Name: rootkey.NetworkName, Root: stmt.KeyOf(root)}
	first, err := rootkey.WithInvite(network, root, rootkey.NewInviteBody(api.InviteRequest{}, []stmt.Role{stmt.RoleNode, stmt.RoleOwner}, time.Now()))
	must(t, err)
	f.ticket = first.String()
	founder := f.via(f.start("--join", f.ticket, "--vm-driver", "fake", "--operator", stmt.KeyOf(key).String()))
	founder.extra = append(founder.extra, "FORM_KEY_FILE="+keyFile)
	b.load(founder.startConsole(t, t.TempDir()).link)

	noReview := func(string) {}
	_, kept := inviteOwner(t, f, b, noReview)
	manageOwner(t, b, founder, kept, noReview)

	_, dropped := inviteOwner(t, f, b, noReview)
	ticket := endOfKey(ticketOf(t, founder, dropped).Invite.String())
	b.See(ticket + " valid")
	b.PressBeside("Revoke…", "…"+ticket+"valid")
	b.Press("Also remove the members that joined with it")
	b.See("1 member joined with this ticket: …" + endOfKey(dropped))
	b.Fill("Type "+ticket+" to confirm", ticket)
	b.review("members-revoke")
	b.confirmDialog("Revoke")
	if gone, stays := memberOf(t, founder, dropped), memberOf(t, founder, kept); len(gone.Roles) > 0 || len(stays.Roles) == 0 {
		t.Errorf("only the ticket's member should be removed: %+v, %+v", gone, stays)
	}
	b.Press("Admit again…")
	b.See("This owner will have no limit")
	b.confirmDialog("Admit")
	if got := memberOf(t, founder, dropped).Quota; got != (api.Quota{}) {
		t.Errorf("the dialog has announced no limit, but the quota is %+v", got)
	}
}
