package servers

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/owner/fleet/rootshell"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/config"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/stmt"
)

var noon = time.Unix(1_800_000_000, 0)

func debianWith(changes facts) facts {
	f := facts{
		"system": "Debian 12", "apt": "yes", "dpkg-arch": "amd64", "libc": "glibc 2.36", "systemd": "yes", "time": fmt.Sprint(noon.Unix()),
		"free-usr": "20000000", "free-stage": "20000000", "free-data": "20000000", "memory": "4000000",
	}
	maps.Copy(f, changes)
	return f
}

func TestUnfitServersAreRefused(t *testing.T) {
	for _, c := range []struct {
		facts            facts
		refusal, warning string
	}{
		{facts{}, "", ""},
		{facts{"apt": "", "dpkg-arch": "", "system": "Fedora\x1b41"}, "web1 runs Fedora 41, which has no apt", ""},
		{facts{"dpkg-arch": "armhf"}, "has the architecture armhf", ""},
		{facts{"libc": "glibc 2.31", "system": "Debian 11"}, "runs Debian 11, which is too old", ""},
		{facts{"systemd": ""}, "does not run systemd", ""},
		{facts{"own-unit": "yes"}, "not from the package", ""},
		{facts{"time": fmt.Sprint(noon.Unix() - 3600)}, "differs from this machine's by 1h0m0s", ""},
		{facts{"time": fmt.Sprint(noon.Unix() + 60)}, "", "differs from this machine's by 1m0s"},
		{facts{"free-usr": "700000"}, "free for /usr, and needs 1 GiB", ""},
		{facts{"free-usr": "700000", "package": "ii |1"}, "", ""},
		{facts{"free-data": "0"}, "free for /var/lib/formd", ""},
		{facts{"free-data": "5000000"}, "", "few apps will fit"},
		{facts{"memory": "500000"}, "", "of memory"},
	} {
		f := debianWith(c.facts)
		warnings, err := checkSystem("web1", f, noon)
		if err == nil {
			var more []string
			more, err = checkSpace("web1", f, "/var/lib/formd", true, true)
			warnings = append(warnings, more...)
		}
		if (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%v: %v, want %q", c.facts, err, c.refusal)
		}
		if text := strings.Join(warnings, "\n"); (text == "") != (c.warning == "") || !strings.Contains(text, c.warning) {
			t.Errorf("%v: warns %q, want %q", c.facts, text, c.warning)
		}
	}
}

func TestFirewallsAreNamedWithTheirCommands(t *testing.T) {
	for firewall, want := range map[string]string{
		"ufw": "sudo ufw allow 80/tcp", "firewalld": "--permanent --add-port=80/tcp", "iptables": "-p tcp --dport 80 -j ACCEPT", "nftables": "tcp dport 80 accept", "": "provider",
	} {
		f := facts{"firewall": firewall}
		if hint := firewallHints(f, "80/tcp")[0].String(); !strings.Contains(hint, want) || !strings.Contains(blameFirewall(f), firewall) {
			t.Errorf("%s: %s; %s", firewall, blameFirewall(f), hint)
		}
	}
}

func TestSettingsChangeOnlyTheirLines(t *testing.T) {
	const file = "# mine\nregion = \"eu\" # stays\nlabel = [\n  \"a=b\",\n]\n#cpus = 0\nmemory = \"2048M\""
	for _, c := range []struct {
		words []string
		want  string
	}{
		{nil, file},
		{[]string{"region=eu", "memory=2G"}, file},
		{[]string{"region=it's\n"}, strings.Replace(file, `"eu"`, `"it's\n"`, 1)},
		{[]string{"label=c=d", "label=e=f", "cpus=2"}, strings.Replace(file, "[\n  \"a=b\",\n]", "['c=d', 'e=f']", 1) + "\ncpus = 2\n"},
		{[]string{"label="}, strings.Replace(file, "[\n  \"a=b\",\n]", "[]", 1)},
		{[]string{"ingress=false"}, file + "\ningress = false\n"},
	} {
		present, err := config.Parse([]byte(file), serverDefaults())
		if err != nil {
			t.Fatal(err)
		}
		s, err := applySettings(present, c.words)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := s.edit(file); err != nil || got != c.want {
			t.Errorf("%q: %v\n%s", c.words, err, got)
		}
	}
	for word, want := range map[string]string{
		"region": "has no value", "regoin=eu": "did you mean region?", "cpus=many": "not a valid int", "join=form1secret": "--join-file", "data=srv": "does not begin with /",
	} {
		_, err := applySettings(serverDefaults(), []string{word})
		if err == nil {
			t.Fatalf("%s is accepted", word)
		}
		if text, hints, code := client.Explain(err); code != api.ExitUsage || !strings.Contains(fmt.Sprint(text, hints), want) || strings.Contains(text, "secret") {
			t.Errorf("%s: %s %s", word, text, hints)
		}
	}
}

func TestIngressIsChosenOnce(t *testing.T) {
	const public, private = "8.0.0.1", "10.0.0.1" // nothing is sent to them
	for name, c := range map[string]struct {
		founds, isOld bool
		ssh           string
		facts         facts
		set           []string
		want          string
	}{
		"the first node":           {founds: true, ssh: private, want: "true []"},
		"a private address":        {ssh: private, want: "false []"},
		"a public address":         {ssh: public, facts: facts{"addresses": public}, want: "true []"},
		"behind NAT":               {ssh: public, facts: facts{"addresses": private}, want: "true [" + public + "]"},
		"an upgrade":               {isOld: true, ssh: public, want: "false []"},
		"turned off in the file":   {ssh: public, facts: facts{"settings": "ingress = false"}, want: "false []"},
		"turned off by the flag":   {founds: true, ssh: public, set: []string{"ingress=false"}, want: "false []"},
		"a web server is there":    {founds: true, ssh: public, facts: facts{"listeners": "0016 0050"}, want: "false []"},
		"forced beside the server": {ssh: private, facts: facts{"listeners": "01BB"}, set: []string{"ingress=true"}, want: "another program on port 443"},
	} {
		s, err := applySettings(serverDefaults(), c.set)
		if err != nil {
			t.Fatal(err)
		}
		p := AddPlan{server: &server{facts: c.facts}, settings: s, bySSH: []netip.Addr{netip.MustParseAddr(c.ssh)}, founds: c.founds, isNew: !c.isOld}
		err = p.planIngress(t.Context())
		p.planPublicAddress(t.Context())
		p.settings.withdrawPublicAddress() // as for a formd below the floor
		if got := fmt.Sprint(p.settings.Ingress, p.settings.IngressAddress); err == nil && got != c.want || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %s, %v", name, got, err)
		}
	}
}

func TestPlanListsANewOperator(t *testing.T) {
	founder := stmt.Key{1}
	for owner, isListed := range map[stmt.Key]bool{founder: false, {2}: true, {}: true} {
		file := fmt.Sprintf("operator = [%q]\n", founder)
		s := &server{facts: facts{"settings": file}}
		if err := s.loadSettings(); err != nil {
			t.Fatal(err)
		}
		p := AddPlan{server: s, settings: settings{Config: s.cfg}, owner: owner}
		if err := p.planSettings(t.Context()); err != nil || strings.Contains(fmt.Sprint(p.Steps), "make your key an operator") != isListed {
			t.Errorf("owner %s: %q, %v", owner, p.Steps, err)
		}
	}
}

func TestNodeBehindNATIsTriedWhereSSHReachesIt(t *testing.T) {
	got := listCandidates([]netip.Addr{netip.MustParseAddr("203.0.113.7")}, []string{
		"/ip4/10.0.0.5/udp/51821/quic-v1/p2p/N", "/ip4/10.0.0.5/tcp/51821/p2p/N", "/ip4/127.0.0.1/tcp/51821/p2p/N", "/ip4/10.0.0.9/tcp/1/p2p/R/p2p-circuit/p2p/N",
	})
	want := []string{"/ip4/203.0.113.7/tcp/51821/p2p/N", "/ip4/203.0.113.7/udp/51821/quic-v1/p2p/N", "/ip4/10.0.0.5/udp/51821/quic-v1/p2p/N", "/ip4/10.0.0.5/tcp/51821/p2p/N"}
	if !slices.Equal(got, want) {
		t.Errorf("got %s", got)
	}
}

func TestWhatARemovalWouldLose(t *testing.T) {
	here, there, me := stmt.Key{1}, stmt.Key{2}, stmt.Key{3}
	other, full := []api.Node{{Key: there}}, []api.Node{{Key: there, FreeMemory: new(uint64(0))}}
	app := func(edits ...func(*api.Instance)) api.Instance {
		i := api.Instance{Name: "app", Owner: me, Replicas: []api.Replica{{Node: here, Ready: true}}, Spec: api.Spec{MemoryBytes: 1, Labels: map[string]string{}}}
		for _, edit := range edits {
			edit(&i)
		}
		return i
	}
	volumes := func(i *api.Instance) { i.Spec.Labels[nodelabel.Volumes] = "1" }
	copied := func(holder stmt.Key, standbys ...stmt.Key) func(*api.Instance) {
		return func(i *api.Instance) {
			i.Spec.Labels[nodelabel.Copies], i.Replicas[0].Node, i.Protection = nodelabel.CopiesKept, holder, []api.Protection{{Holder: holder}}
			for _, k := range standbys {
				i.Protection[0].Copies = append(i.Protection[0].Copies, api.Copy{Node: k, State: crdt.CopyInStep})
			}
		}
	}
	for name, c := range map[string]struct {
		instance api.Instance
		eligible []api.Node
		isDead   bool
		want     string
	}{
		"a plain app moves":     {app(), other, false, "moves app/0"},
		"no node has room":      {app(), full, false, "loses no other node can run app/0"},
		"another replica stays": {app(func(i *api.Instance) { i.Replicas = append(i.Replicas, api.Replica{Node: there, Slot: 1, Ready: true}) }), other, false, ""},
		"volumes":               {app(volumes), other, false, "loses the volumes of app/0"},
		"volumes, dead":         {app(volumes), other, true, "loses the volumes of app/0"},
		"a first copy is made":  {app(volumes, copied(here)), other, false, "moves app/0"},
		"the last node":         {app(volumes, copied(here)), nil, false, "loses app/0 has its only copy here"},
		"a standby":             {app(copied(there, here)), other, false, ""},
		"the last standby":      {app(copied(there, here), func(i *api.Instance) { i.Protection[0].HolderAbsent = true }), nil, false, "loses this node has the last copy"},
		"just handed over":      {app(copied(there, here), func(i *api.Instance) { i.Protection[0].HolderAbsent, i.Protection[0].Successor = true, there }), other, false, "moves app/0"},
		"strict":                {app(copied(there, here), func(i *api.Instance) { i.Spec.Replicate = appspec.ReplicateStrict }), other, false, "loses app would confirm no write"},
		"a voter":               {app(func(i *api.Instance) { i.Spec.Voters = []stmt.Key{here} }), other, false, "moves app/0loses app would stop"},
		"dead, with a copy":     {app(copied(here, there)), other, true, "takes app/0"},
		"dead, without":         {app(copied(here)), other, true, "loses no node that answers has a copy"},
		"dead, another owner's": {app(copied(here, there), func(i *api.Instance) { i.Owner = there }), other, true, "loses app/0 of another owner"},
	} {
		w := weigher{node: api.Node{Key: here}, isDead: c.isDead, owner: me, nodes: c.eligible}
		w.add(c.instance, c.eligible)
		got := ""
		for _, m := range w.moving {
			got += "moves " + m
		}
		for _, s := range w.takeovers {
			got += "takes " + s.String()
		}
		for _, l := range w.losses {
			got += "loses " + l.text
		}
		if !strings.HasPrefix(got, c.want) || c.want == "" && got != "" {
			t.Errorf("%s: %q, want %q", name, got, c.want)
		}
	}
}

func TestNodeIsFoundByItsServer(t *testing.T) {
	book := []bookEntry{{stmt.Key{1}, "web1", rootshell.Target{User: "root", Host: "203.0.113.7"}}}
	for _, word := range []string{"web1", "203.0.113.7", "root@203.0.113.7"} {
		if n, err := matchRemembered(book, nil, word); err != nil || n.Key != book[0].Node || n.Live != "dead" {
			t.Errorf("%s: %+v, %v", word, n, err)
		}
	}
}

// FuzzFacts shows that no answer of a server ends form.
func FuzzFacts(f *testing.F) {
	f.Fuzz(func(_ *testing.T, output, network string) {
		facts := parseFacts(output)
		facts["network"] = network
		_, _ = checkSystem("web1", facts, noon)
		_, _ = checkSpace("web1", facts, "/data", true, true)
		facts.listensOn(80)
		if n, err := describeNode(facts); err == nil && n != nil {
			n.network.Network()
		}
	})
}
