//go:build e2e

package e2e

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/rig"
	"github.com/formthefog/formation/internal/testing/imagetest"
)

const shopCompose = `name: shop
services:
  db:
    build:
      context: db
      dockerfile_inline: |
        FROM debian
        RUN apt-get update && apt-get install -y --no-install-recommends redis-server
        USER redis
    command: redis-server /var/lib/redis/redis.conf --requirepass ${PASSWORD}
    healthcheck: {test: "redis-cli -a ${PASSWORD} ping | grep PONG", timeout: 60s}
    volumes: [rows:/var/lib/redis, ./db/redis.conf:/var/lib/redis/redis.conf:ro]
    mem_limit: 192m
  web:
    image: web:${VERSION}
    user: app
    environment: [PASSWORD]
    depends_on: {db: {condition: service_healthy}}
    ports: [8080]
    volumes: [./app:/app, /app/modules]
    tmpfs: /scratch
    extra_hosts: [legacy=192.0.2.7]
    sysctls: {net.core.somaxconn: 777}
    mem_limit: 192m
volumes: {rows: }
`

// TestE2ECompose: a web service finds its database by name. The rows survive a new web image,
// and form down.
func TestE2ECompose(t *testing.T) {
	t.Parallel()
	if !hasRealVMs(t) {
		t.Skip("needs guests")
	}
	base := requireEnv(t, "FORMATION_BASE")
	f := newFleet(t, 1, "--mesh", "userspace")
	u := f.as(f.nodes[0])
	u.extra = append(u.extra, packer.MirrorsVariable+"=*="+serveShopImages(t))
	u.must("kit", "init", "--yes", "--no-password")
	u.must("base", "import", base)
	dir := t.TempDir()
	u.extra = append(u.extra, "COMPOSE_FILE="+filepath.Join(dir, "compose.yaml"))
	write := func(name, text string) { writeProjectFile(t, filepath.Join(dir, name), text) }
	const redisConf = "dir /var/lib/redis\nappendonly yes\nappendfsync always\n"
	write("compose.yaml", shopCompose)
	write(".env", "PASSWORD=hunter2\nVERSION=1\n")
	write("db/redis.conf", redisConf)
	write("app/source", "source\n")
	write("app/edited", "one\n")
	write("app/tls.key", "key\n")
	expect := func(want string, args ...string) {
		t.Helper()
		if got := strings.Join(strings.Fields(u.must(args...)), " "); !strings.Contains(got, want) {
			t.Fatalf("form %s: %q, want %q", args, got, want)
		}
	}
	inWeb := func(want, script string) {
		t.Helper()
		expect(want, "manage", "exec", "-u", "app", "shop-web", "--", "sh", "-ec", script)
	}
	query := func(want, command string) {
		t.Helper()
		inWeb(want, `printf 'AUTH %s\r\n`+command+`\r\nQUIT\r\n' "$PASSWORD" | busybox nc db 6379`)
	}

	attached := u.command(t.Context(), u.form, "up")
	log := imagetest.Must(os.Create(filepath.Join(dir, "up.log")))
	defer log.Close()
	attached.Stdout, attached.Stderr = log, log
	must(t, attached.Start())
	ended := make(chan error, 1)
	go func() { ended <- attached.Wait() }()
	awaitPage := func(version string) {
		t.Helper()
		f.eventually(10*time.Minute, "the logs and page "+version, func() error {
			said := string(imagetest.Must(os.ReadFile(log.Name())))
			if len(ended) > 0 {
				t.Fatalf("form up exited early:\n%s", said)
			}
			m := regexp.MustCompile(`(\S+) -> web:8080`).FindStringSubmatch(said)
			if m == nil || !strings.Contains(said, "\ndb | ") {
				return errors.New(said)
			}
			return expectShopPage("http://"+m[1]+"/version", version)
		})
	}
	awaitPage("1")
	query(":1", "RPUSH rows first")
	inWeb("source app key module", "echo app >>/app/source; echo upload >/app/upload; grep -q '/scratch tmpfs' /proc/mounts; cat /app/source /app/tls.key /app/modules/m")
	inWeb("777 192.0.2.7 legacy", "cat /proc/sys/net/core/somaxconn; grep legacy /etc/hosts")

	write(".env", "PASSWORD=hunter2\nVERSION=2\n")
	boot := []string{"manage", "exec", "shop-db", "--", "cat", "/proc/sys/kernel/random/boot_id"}
	firstBoot := rig.LastLine(u.must(boot...))
	expect("shop-db: unchanged shop-web: updated", "up", "-d")
	expect(firstBoot, boot...)
	awaitPage("2") // through the same forward
	query("first", "LRANGE rows 0 -1")

	expect("shop-db: stopped shop-web: stopped", "down")
	select {
	case err := <-ended:
		if err != nil {
			t.Errorf("form up after form down: %v", err)
		}
	case <-time.After(time.Minute):
		t.Fatal("form up stays attached after form down")
	}
	t.Logf("form up printed:\n%s", imagetest.Must(os.ReadFile(log.Name())))
	write("db/redis.conf", redisConf+"maxclients 77\n") // a file inside a volume
	write("app/edited", "two\n")
	write("app/source", "local\n")
	said, err := u.command(t.Context(), u.form, "up", "-d").CombinedOutput()
	if text := string(said); err != nil || !strings.Contains(text, "shop-db: started\nshop-web: started") || !strings.Contains(text, `conflict: "./app/source"`) {
		t.Fatalf("form up: %v\n%s", err, said)
	}
	inWeb("two source app local upload", "cat /app/edited /app/source /app/source.from-local /app/upload")
	query("first", "LRANGE rows 0 -1")
	query("77", "CONFIG GET maxclients")
}

func expectShopPage(url, want string) error {
	client := http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	r, err := client.Get(url)
	if err != nil {
		return err
	}
	defer r.Body.Close()
	page, err := io.ReadAll(r.Body)
	if err == nil && string(page) != want {
		err = fmt.Errorf("the page is %q", page)
	}
	return err
}

// serveShopImages starts a registry with debian, web:1 and web:2, and returns its host.
func serveShopImages(t *testing.T) string {
	images := map[string]v1.Image{"debian:latest": imagetest.Must(imagetest.Debian(baseRootFile(t)))}
	musl := imagetest.Must(imagetest.Musl())
	for _, version := range []string{"1", "2"} {
		images["web:"+version] = imagetest.Must(imagetest.Extend(musl, nil, imagetest.File("www/version", version), imagetest.File("app/modules/m", "module\n")))
	}
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	for name, img := range images {
		imagetest.Must(registry.Push("library/"+name, img))
	}
	return registry.Host
}
