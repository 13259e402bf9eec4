//go:build e2e

package e2e

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/codes"
)

func TestE2EAnOlderNodeRunsNothingOfAFencedSandbox(t *testing.T) {
	t.Parallel()
	f := emptyFleet(t)
	today, me := f.bin, f.as(f.start("--vm-driver", "fake", "--accept", "members"))
	f.ticket = strings.TrimSpace(me.must("net", "invite"))
	me.setUp()
	f.bin = programsOf(t, "0381f0be")
	older := f.start("--vm-driver", "fake", "--join", f.ticket)
	f.bin = today
	image := filepath.Join(writeMCPProject(f), "v1.tar")
	a := startMCPAgent(t, me, me.must("mcp", "init", "--sandbox", "--egress", "none", "--isolated"), newestMCP)
	lines := strings.Fields(me.must("--config", a.kit, "ship", image, "--name", "box", "--replicas", "2", "--memory", "256M", "--disk", "1G", "--on", "any", "--no-wait"))
	a.call("list", nil, "", `"fence":"egress none; isolated"`)
	f.eventually(time.Minute, "the older node to refuse the second replica", func() error {
		if out, talk, _ := f.as(older).run("inspect", lines[len(lines)-1], "--json"); !strings.Contains(out, string(codes.OverQuota)) {
			return fmt.Errorf("%s%s", out, talk)
		}
		if got := a.call("list", nil, "").text; !strings.Contains(got, `"ready":"1/2"`) || strings.Contains(got, string(codes.OverQuota)) {
			return fmt.Errorf("the agent sees %s", got)
		}
		return nil
	})
	if _, talk, _ := me.run("--config", a.kit, "update", "box", "--egress", "a.test", "--no-wait"); !strings.Contains(talk, "the fence of box: egress none; isolated, because") {
		t.Errorf("a list that the owner's fence makes void: %s", talk)
	}
	me.must("--config", a.kit, "update", "box", "--egress", "any", "--no-wait")

	me.must("member", "add", a.key(), "--egress", "any", "--isolated=false")
	me.must("--config", a.kit, "wait", "box")
	if _, talk, code := me.run("mcp", "init", "--sandbox", "--isolated"); code != 1 || !strings.Contains(talk, "cannot enforce a fence") {
		t.Errorf("a fence for a replica on the older node: exit %d: %s", code, talk)
	}
}
