//go:build e2e && linux

package servers

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

// dockerRun is the command of the project's description, with its placeholders filled in.
const dockerRun = `docker run --rm --privileged --network=host \
	--device=/dev/kvm --device=/dev/vhost-net --device=/dev/null --device=/dev/zero --device=/dev/random --device=/dev/urandom \
	-v /lib/modules:/lib/modules:ro -v /var/run/docker.sock:/var/run/docker.sock \
	-v /etc/formd/formd.toml:/secrets/config -e SECRET_PATH=/secrets/config -e PASSWORD=the-password \
	--mount type=tmpfs,destination=/dev/hugepages,tmpfs-mode=1770 -dit `

// reader follows the project's description, on a server with Docker and ufw.
type reader struct {
	*fleet
	container, pack string
}

// The wizards get their answers as flags.
func TestServersRunTheDescription(t *testing.T) {
	testtier.NeedAll(t)
	r := &reader{fleet: newFleet(t)}
	r.serveArchive()
	r.one = r.newEmulated("one", "bookworm-docker")
	play(t, []step{
		{"the Formfile builds", r.buildPack},
		{"the operator prepares the server", r.prepareServer},
		{"the image formation runs the app with KVM", func() { r.shipTo("formation:latest") }},
		{"form ssh and form commit work", r.logInAndCommit},
		{"the image formation-minimal runs it too", func() { r.stopContainer(); r.shipTo("formation-minimal:latest") }},
		{"the package serves a site beside Docker and ufw", r.installPackage},
	})
}

func (r *reader) buildPack() {
	r.folder = r.copyExample()
	must(r.t, os.WriteFile(r.folder+"/Formfile", readFile(r.t, "../../../../../store/formfile/testdata/good/seed.formfile"), 0o644))
	r.must("pack", "validate")
	r.pack = r.must("pack", "build", ".")
}

func (r *reader) prepareServer() {
	r.one.awaitBoot("")
	r.sh(fmt.Sprintf("scp -F %q %q root@one:/root/", r.path("ssh_config"), r.form))
	owner := decode[map[string]string](r.user, "key", "show")["peer_id"]
	r.one.sh(`ufw allow 2222/tcp; ufw allow 51820; ufw --force enable; umask 77; echo the-password >password
		./form kit operator config --yes --password-file password --accel kvm --no-portmap --vm-templates off --operator ` + owner)
}

func (r *reader) shipTo(image string) {
	r.container = r.one.sh(dockerRun + image)
	r.one.sh("systemd-run --quiet --collect --unit formd docker logs --follow " + r.container) // a failed test prints that unit's log
	testwait.UntilNil(r.t, patience(r.t), "the first ticket", func() error {
		ticket := r.one.sh("pgrep -x tini >/dev/null; cat /var/lib/docker/volumes/*/_data/ticket 2>/dev/null || sleep 5") // each login slows the start
		r.env = []string{"FORM_TICKET=" + ticket}
		if ticket == "" {
			return os.ErrNotExist
		}
		return nil
	})
	r.t.Log(r.expect(0, []string{"pack", "ship"}).talk)
	r.must("wait", "hello-server", "--for", "ready")
	r.expect(0, []string{"manage", "get", "status", r.pack}, "SUCCESS")
	r.one.requireKVM()
}

func (r *reader) logInAndCommit() {
	address := r.awaitAddress("hello-server") // the status has it only at a terminal
	r.expect(0, []string{"ssh", "bigdog@" + address, "--", "echo kept >note; " + askExample}, "hello from hello-server")
	r.must("commit", address)
	r.must("wait", "hello-server", "--for", "ready")
	r.expect(0, []string{"ssh", "bigdog@hello-server.dev.formation.cloud", "--", "cat note"}, "kept")
}

func (r *reader) stopContainer() {
	if left := r.one.sh("docker stop --time 300 " + r.container + " >/dev/null; pgrep -l 'qemu|formd' || true"); left != "" {
		r.t.Errorf("processes have outlived the container: %s", left)
	}
}

func (r *reader) installPackage() {
	r.stopContainer()
	r.env = nil
	r.one.sh("rm -r /etc/formd")
	advice := regexp.MustCompile(`ufw allow \d+/\w+`).FindAllString(r.add(r.one), -1)
	r.t.Log(advice, r.one.sh(strings.Join(advice, "\n")))
	r.shipShop(r.one.ip, "--memory", "256M", "--wait")
	r.awaitShop()
	r.one.requireKVM()
	r.inShop("wget -q -O /dev/null http://deb.debian.org/debian/dists/bookworm/Release") // Docker drops forwarded packets
}
