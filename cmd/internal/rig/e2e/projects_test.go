//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/fence"
)

const separateCompose = `services:
  db:
    image: web:1
    command: [busybox, httpd, -f, -p, "8080", -h, /www]
    mem_limit: 192m
`

const sharedNetwork = `    networks: [default, shared]
networks:
  shared:
    external: true
`

// TestE2ESeparateProjects: projects reach each other only on a shared network, and a service's copy reaches nothing.
func TestE2ESeparateProjects(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	f := newFleet(t, 1)
	u, dir := f.as(f.nodes[0]), t.TempDir()
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+serveShopImages(t))
	u.setUp()
	up := func(project, file string) {
		path := filepath.Join(dir, project+".yaml")
		writeProjectFile(t, path, "name: "+project+"\n"+file)
		u.must("up", "-d", "-f", path)
	}
	const public = "    ports: [\"8080\"]\n    x-formation: {public: true}\n"
	up("shop", separateCompose+public)
	up("blog", separateCompose)
	shop := "http://" + *u.instance("shop-db").Replicas[0].Address + ":8080/version"
	fetch := func(from, url string) error {
		return u.try("exec", from, "--", "busybox", "timeout", "3", "busybox", "wget", "-qO-", url)
	}
	if fetch("blog-db", shop) == nil || fetch("blog-db", "http://shop-db.dev.formation.cloud:8080/version") == nil {
		t.Error("one project reaches another")
	}

	boot := u.must("exec", "shop-db", "--", "busybox", "cat", "/proc/sys/kernel/random/boot_id")
	up("shop", separateCompose+public+sharedNetwork)
	up("blog", separateCompose+sharedNetwork)
	f.eventually(time.Minute, "the projects to meet", func() error {
		return errors.Join(fetch("blog-db", shop), fetch("blog-db", "http://shop-db.dev.formation.cloud:8080/version"))
	})
	up("blog", separateCompose)
	f.eventually(time.Minute, "the projects to part", func() error {
		if fetch("blog-db", shop) == nil {
			return errors.New("blog reaches shop")
		}
		return nil
	})
	if u.must("exec", "shop-db", "--", "busybox", "cat", "/proc/sys/kernel/random/boot_id") != boot {
		t.Error("a change of networks has restarted the service")
	}
	u.must("stop", "blog-db")

	_, talk, code := u.run("clone", "shop-db", "copy")
	if code != 0 || !strings.Contains(talk, "form update copy --private=false") || !strings.Contains(talk, "form update copy --isolated=false") {
		t.Fatalf("form clone: exit %d, and does not tell how to open the copy: %s", code, talk)
	}
	isOpen := func(i api.Instance) bool { return strings.Contains(fmt.Sprint(i.Spec.Expose), "public") }
	if i := u.instance("copy"); isOpen(i) || i.Spec.Fence.Egress != fence.None || fetch("copy", shop) == nil {
		t.Errorf("the copy has the ports %v and the fence %v, or reaches production", i.Spec.Expose, i.Spec.Fence)
	}
	backup := filepath.Join(dir, "copy.backup")
	u.must("backups", "create", "copy", "-o", backup)
	u.must("update", "copy", "--private=false", "--isolated=false")
	f.eventually(time.Minute, "the opened copy to reach production", func() error { return fetch("copy", shop) })
	if !isOpen(u.instance("copy")) {
		t.Error("the opened copy has no public port")
	}
	u.must("restore", backup, "--name", "shop-db", "--yes")
	if i := u.instance("shop-db"); !isOpen(i) || !i.Spec.Fence.IsZero() {
		t.Errorf("the copy's data has closed production: %v, %v", i.Spec.Expose, i.Spec.Fence)
	}
}
