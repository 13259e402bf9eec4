//go:build e2e

package e2e

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/internal/testing/doctest"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
	"github.com/formthefog/formation/wg/wgtest"
)

// docsReplacer fills in placeholders, and does what a page's text tells the reader to do first.
var docsReplacer = strings.NewReplacer(
	"CI-KEY", `$(FORM_KEY_FILE=ci.key form key show | awk '/^peer ID/ {print $3}')`,
	"--node node1", "--node alpha",
	"--owner KEY", `--owner $(form key show | awk '/^peer ID/ {print $3}')`,
	"form node who 203.0.113.9:443", "{ form node who 203.0.113.9:443 || [ $? = 3 ]; }", // no guest has connected
	"sudo /usr/lib/formation/", "$REPO/scripts/",
	"sudo ", "", // the test is root
	"docker save web", "cat image.tar",
	"formd state verify", "stop formd && formd state verify",
	"formd guests stop", "stop formd && formd guests stop",
	"form node forget old-host", "kill %?old-host && until form node ls | grep 'old-host.*dead'; do sleep 1; done && form node forget old-host",
	// In the part about public networks, one host plays an operator, an owner and the founder.
	"form node operator NODE", "form node operator alpha",
	"form kit init --ticket example.org", "stop formd && export FORM_CONFIG=~/owner && form kit init --ticket example.org",
	"form ship --on NODE", "form ship --on founder",
	"form member invite --public", "FORM_CONFIG=~/founder-kit FORM_API=unix:///run/founder.sock form member invite --public",
	"formd run --mesh-prefix", "formd run --data ~/first-start --mesh-prefix",
)

// docsServers maps patterns of commands that keep running to what they print once they work.
var docsServers = map[string]string{"^formd run": "ready peer=", "^form forward": "127.0.0.1:8080", "^form events -f": "web", "^form up$": " -> web:80"}

// releasePages are the pages and parts that boot many VMs for features that other tests run on real VMs too.
var releasePages = []string{"docs/how-to/run-an-image.md#build-on-a-node", "docs/how-to/back-up-and-restore.md", "docs/how-to/schedule-jobs.md#run-a-task"}

const tutorialPage = "docs/tutorial.md"

func TestE2EDocs(t *testing.T) {
	t.Parallel()
	pages := readDocsFixtures(t)
	delete(pages, tutorialPage)
	runPages(t, pages)
}

// The tutorial takes as long as all other pages. As a subtest, it would start last and end alone.
func TestE2ETutorial(t *testing.T) {
	testtier.NeedAll(t) // TestE2ELine takes the same path on real VMs
	t.Parallel()
	runPages(t, map[string][]doctest.Command{tutorialPage: readDocsFixtures(t)[tutorialPage]})
}

// runPages runs the blocks of each page after its fixtures, as a reader would paste them into a shell.
func runPages(t *testing.T, fixtures map[string][]doctest.Command) {
	requireRoot(t)
	files, registry := t.TempDir(), imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	image := imagetest.Must(imagetest.Musl())
	imagetest.Must(registry.Push("acme/web:2", image))
	imagetest.Must(registry.Push("library/nginx:1.27", imagetest.Must(imagetest.Extend(image, func(c *v1.Config) { c.ExposedPorts = map[string]struct{}{"80/tcp": {}} }))))
	if err := cmp.Or(imagetest.Save(files+"/image.tar", "web:1", image), os.Symlink(requireEnv(t, "FORMATION_BASE"), files+"/debian.car")); err != nil {
		t.Fatal(err)
	}
	// This proxy is the hosts' only way out. It leads to the test's registry and to Debian's archive.
	gateway := &httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		if r.Out.URL.Scheme = "http"; r.In.Host == "deb.debian.org" {
			r.Out.URL.Host = r.In.Host
		} else {
			r.Out.URL.Host = registry.Host
		}
	}}
	commands := readDocsCommands(t)
	for _, page := range slices.Sorted(maps.Keys(fixtures)) {
		t.Run(filepath.Base(page), func(t *testing.T) {
			if slices.Contains(releasePages, page) {
				testtier.NeedAll(t)
			}
			if len(fixtures) > 1 { // a parallel subtest waits behind all other tests
				t.Parallel()
			}
			hosts := map[string]*docsHost{"alpha": newDocsHost(t, "alpha", files, gateway), "beta": newDocsHost(t, "beta", files, gateway)}
			wgtest.Link(hosts["alpha"].ns, "eth0", "192.168.77.1/24", hosts["beta"].ns, "eth0", "192.168.77.2/24")
			for _, c := range slices.Concat(fixtures[page], commands) {
				switch {
				case c.Page != page && c.Page != docsFixturesFile, c.Kind == doctest.Inline, notRunKey(c) != "":
				case c.Kind == doctest.Block:
					if c.Hosts == nil {
						c.Hosts = []string{"alpha"}
					}
					for _, name := range c.Hosts {
						hosts[name].run(c)
					}
				case c.Text == "copy ticket to beta":
					hosts["beta"].shell(c, "cp "+hosts["alpha"].dir+"/app/ticket .")
				case c.Text == "let guests reach Debian's archive": // a guest knows no proxy
					hosts["beta"].serve("192.168.77.2:80", gateway)
					hosts["alpha"].shell(c, "echo 192.168.77.2 deb.debian.org >>/etc/hosts")
				case c.Text == "power off beta":
					hosts["beta"].powerOff()
					hosts["alpha"].shell(c, "until form node ls | grep 'beta.*dead'; do sleep 1; done") // the reader takes that long
				default:
					t.Fatalf("%s: unknown directive", c)
				}
			}
			hosts["alpha"].shell(doctest.Command{Page: page}, "stop form && stop formd")
		})
	}
}

// docsHost is a computer with one open shell. It has its own network, processes and host name, and
// its own /etc, /run and /var/lib.
type docsHost struct {
	t      *testing.T
	ns     *wgtest.Namespace
	dir    string // the home folder
	env    []string
	bash   *exec.Cmd // nil while the host is off
	input  io.Writer
	status *bufio.Scanner // the exit code of each command
}

// docsBoot runs as process 1 of a host. The function stop ends a program that a page left running
// in the foreground, and returns its exit code.
const docsBoot = `set -e
mkdir -p ~/lib ~/app && cd ~/app
mount --bind ~/lib /var/lib
mount -t tmpfs tmpfs /run && mkdir /run/upper /run/work
mount -t overlay -o lowerdir=/etc,upperdir=/run/upper,workdir=/run/work overlay /etc
rm -rf /etc/formd /etc/resolv.conf /etc/hosts && mkdir /etc/formd
[ -n "$TEMPLATES" ] || echo 'vm-templates = "off"' >/etc/formd/formd.toml # see fleet.templates
echo nameserver 127.0.0.1 >/etc/resolv.conf
echo 127.0.0.1 localhost $NAME >/etc/hosts && echo $NAME >/proc/sys/kernel/hostname
stop() { local pid=${!1}; unset $1; [ -z "$pid" ] || { [ ! -e /proc/$pid ] || kill $pid; wait $pid; }; }
export -f stop
exec bash -o pipefail`

func newDocsHost(t *testing.T, name, files string, gateway http.Handler) *docsHost {
	const proxy = "127.0.0.1:3128"
	h := &docsHost{t: t, ns: wgtest.NewNamespace(t, "docs-"+name), dir: imagetest.Must(os.MkdirTemp("", "form-docs-"))} // a socket's path must be short
	h.env = []string{"NAME=" + name, "HOME=" + h.dir, "PATH=" + requireEnv(t, "FORMATION_BIN") + ":" + os.Getenv("PATH"), "FILES=" + files,
		"REPO=" + imagetest.Must(filepath.Abs(repoRoot)), "http_proxy=http://" + proxy, "no_proxy=localhost", packer.MirrorsVariable + "=*=http://" + proxy}
	if testtier.All() {
		h.env = append(h.env, "TEMPLATES=1")
	} else {
		h.env = append(h.env, "FORMATION_TEST_FIXED_ADDRESSES=1")
	}
	h.serve(proxy, gateway)
	t.Cleanup(func() {
		h.powerOff()
		for _, file := range imagetest.Must(filepath.Glob(h.dir + "/app/*.log")) {
			log := imagetest.Must(os.ReadFile(file))
			if t.Failed() {
				t.Logf("%s on %s:\n%s", filepath.Base(file), name, log[max(0, len(log)-4000):])
			}
		}
		if err := os.RemoveAll(h.dir); err != nil {
			t.Error(err)
		}
	})
	return h
}

// serve answers HTTP at one of the host's addresses until the test ends.
func (h *docsHost) serve(address string, handler http.Handler) {
	var listener net.Listener
	must(h.t, h.ns.Do(func() (err error) { listener, err = net.Listen("tcp", address); return err }))
	server := &http.Server{Handler: handler}
	go server.Serve(listener) // until Close
	h.t.Cleanup(func() { must(h.t, server.Close()) })
}

func (h *docsHost) powerOn() {
	h.bash = h.ns.Command(context.Background(), "unshare", "--mount", "--uts", "--pid", "--mount-proc", "--kill-child", "bash", "-c", docsBoot)
	h.bash.Env, h.bash.Stderr = h.env, os.Stderr
	h.input, h.status = imagetest.Must(h.bash.StdinPipe()), bufio.NewScanner(imagetest.Must(h.bash.StdoutPipe()))
	if err := h.bash.Start(); err != nil {
		h.t.Fatal(err)
	}
}

// powerOff ends process 1. The kernel then kills the host's other processes before unshare exits.
func (h *docsHost) powerOff() {
	if h.bash == nil {
		return
	}
	_, err := fmt.Fprintln(h.input, "exit 0")
	if err = cmp.Or(h.bash.Wait(), err); err != nil {
		h.t.Errorf("power off: %v", err)
	}
	h.bash = nil
}

// shell types a line, and fails the test unless it exits with 0. The result reads its output so far.
func (h *docsHost) shell(c doctest.Command, line string) (output func() string) {
	if h.bash == nil {
		h.powerOn()
	}
	log := imagetest.Must(os.CreateTemp(h.dir, "output-"))
	defer log.Close()
	output = func() string { return string(imagetest.Must(os.ReadFile(log.Name()))) }
	unshare := h.bash.Process
	defer time.AfterFunc(2*bootTime, func() { h.t.Errorf("%s: timed out; killing the host: %v", c, unshare.Kill()) }).Stop()
	if _, err := fmt.Fprintf(h.input, "{ %s\n} </dev/null &>>%s; echo $?\n", line, log.Name()); err != nil || !h.status.Scan() || h.status.Text() != "0" {
		h.t.Fatalf("%s: exit code %q, %v\n%s", c, h.status.Text(), err, output())
	}
	return output
}

// run runs one command. A server in the foreground runs until the next one of its program starts.
func (h *docsHost) run(c doctest.Command) {
	begun, line := time.Now(), docsReplacer.Replace(c.Text)
	program, _, _ := strings.Cut(line, " ")
	ready, inBackground := "", strings.Contains(line+" ", " & ")
	for pattern, text := range docsServers {
		if regexp.MustCompile(pattern).MatchString(line) && (!inBackground || program == "formd") {
			ready = text
		}
	}
	if ready != "" && !inBackground {
		line = fmt.Sprintf("stop %s && { %s 2> >(tee -a %[1]s.log) & %[1]s=$!; }", program, line)
	}
	output := h.shell(c, line)
	testwait.Until(h.t, bootTime, c.String(), func() bool {
		if strings.Contains(output(), ready) {
			return true
		}
		h.shell(c, "kill -0 $!") // fails if the server has exited
		return false
	})
	want := c.Prints
	if strings.HasPrefix(want, "bafy") {
		want = "bafy" // a CID changes with Debian's packages
	}
	if !strings.Contains(output(), want) {
		h.t.Fatalf("%s: did not print %q:\n%s", c, want, output())
	}
	h.t.Logf("%s (%.1f s)", c, time.Since(begun).Seconds())
}
