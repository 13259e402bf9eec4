//go:build e2e && linux

package servers

import (
	"fmt"
	"os"
	"testing"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

func (u user) awaitSleep(name string) {
	testwait.Until(u.t, patience(u.t), name+" to sleep", func() bool {
		replicas := decode[api.Instance](u, "inspect", name).Replicas
		return len(replicas) == 1 && replicas[0].Asleep
	})
}

func TestE2ETwentySitesShareTwoGiB(t *testing.T) {
	testtier.NeedAll(t)
	const sites = 20
	l := newLab(t)
	f := &fleet{user: l.newUser("me").withKit(), acme: "internal"}
	must(t, os.Symlink(requireEnv(t, "FORMATION_BASE"), l.path("base-debian12-amd64.car")))
	must(t, imagetest.Save(l.path("shop.tar"), "shop:1", imagetest.Must(imagetest.Musl())))
	one := f.addPlain("one", "--set", "memory=2G", "--set", "ingress-domain=apps.test")
	for i := range sites {
		f.must("ship", l.path("shop.tar"), "--name", fmt.Sprint("site", i), "--memory", "512M", "--disk", "1G", "--replicas", "1", "--sleep", "10s", "--public", fmt.Sprint(imagetest.Port), "--wait")
	}
	f.awaitSleep(fmt.Sprint("site", sites-1))
	f.expect(0, []string{"top", "site0"}, "asleep")
	for i := range sites {
		if page := l.sh(fmt.Sprintf("curl -fsS -H 'Host: site%d.apps.test' http://%s/", i, one.ip)); page != "musl" {
			t.Errorf("site %d answers %q", i, page)
		}
	}
}
