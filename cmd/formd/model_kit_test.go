package main_test

import (
	"context"
	"crypto/ed25519"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	route "github.com/formthefog/formation/cmd/internal/owner/conn/swarm"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/text/progress"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/fogvm/build/image"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
)

// prepareDownloads returns a folder with what a new kit would download: a base, an image whose name is
// in the file "image", and a git repository.
func prepareDownloads(t *testing.T) string {
	ctx, dir, must := t.Context(), t.TempDir(), imagetest.Must[rootnode.Entry]
	registry := imagetest.NewRegistry()
	defer registry.Close()
	layer := imagetest.Must(imagetest.Layer(imagetest.Program("bin/app", "app"), imagetest.Program("bin/false", "false")))
	name := imagetest.Must(registry.Push("app:1", imagetest.Must(imagetest.Image(v1.Config{Cmd: []string{"/bin/app"}}, layer))))
	err := (&client.Store{Dir: filepath.Join(dir, "store")}).Use(ctx, func(s *store.Store) error {
		base, err := s.PutBase(ctx, rootnode.Base{
			Packages: []string{"linux-image-test 0 amd64"},
			Name:     formfile.DefaultFrom, Kernel: must(addImage(ctx, s, "kernel", "vmlinuz", "0")), Initrd: must(addImage(ctx, s, "initrd", "cpio", "i")),
			Modules: must(addImage(ctx, s, "modules", "squashfs", "m")), Rootfs: must(addImage(ctx, s, "rootfs", "squashfs", "r")),
		}, keyOf(laptop))
		if err != nil {
			return err
		}
		_, err = (&packer.Packer{Store: s, CacheDir: filepath.Join(dir, "cache")}).PullImage(ctx, name, image.PullMissing)
		return errors.Join(err, s.SetName(formfile.DefaultFrom, base, keyOf(laptop).Public().(ed25519.PublicKey)), writeFiles(dir, map[string]string{"image": name}))
	})
	if err != nil {
		t.Fatal(err)
	}
	git := exec.CommandContext(ctx, "sh", "-ec", "git init --template= repository; git -C repository -c user.name=a -c user.email=a@test commit --allow-empty -m start")
	git.Dir, git.Env = dir, []string{"PATH=" + os.Getenv("PATH")}
	if output, err := git.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return dir
}

func addImage(ctx context.Context, s *store.Store, kind, format, content string) (rootnode.Entry, error) {
	dir, err := os.MkdirTemp("", "image-")
	if err != nil {
		return rootnode.Entry{}, err
	}
	defer os.RemoveAll(dir)
	if err := writeFiles(dir, map[string]string{kind: content}); err != nil {
		return rootnode.Entry{}, err
	}
	return s.AddImage(ctx, filepath.Join(dir, kind), kind, format)
}

// resetKit leaves a kit with its key, the ticket and the downloads. Its checkout is gone too.
func (s *swarm) resetKit(kit string) error {
	dir := filepath.Join(s.dir, kit)
	return errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(s.downloads)))
}

// nodeOf gives each kit another node to connect to.
func (s *swarm) nodeOf(kit string) *node { return s.nodes[slices.Index(kitNames, kit)] }

func (s *swarm) configOf(kit string, entry *node, p *process) client.Config {
	dir := filepath.Join(s.dir, kit)
	cfg := client.Config{
		Route: route.Route{Peers: []string{entry.address}, Ticket: &s.ticket, TCP: p},
		Key:   func() (ed25519.PrivateKey, error) { return keyOf(kit), nil },
		Store: &client.Store{Dir: filepath.Join(dir, "store")}, CacheDir: filepath.Join(dir, "cache"), ConfidentialDir: filepath.Join(dir, "confidential"),
	}
	if kit == ci {
		cfg.ActsFor = stmt.KeyOf(keyOf(laptop))
	}
	return cfg
}

// form is one run of the program form.
type form struct {
	command
	swarm    *swarm
	ctx      context.Context
	client   *client.Client
	instance api.Instance // zero if the app does not exist
	// memory and volume are the bytes that a ship asks for; 0 means the usual.
	memory, volume   uint64
	borrowed         uint64   // of memory
	isPrivate        bool     // a ship makes no port public
	ephemeral        []string // of a ship's pack, which then has no volume
	noWait, isDryRun bool
	hasIndex         bool // a ship's pack has indexFile
	isNamesake       bool // a ship is from the folder of another app
	// service and rowsVolume are names in the file of the shop or the wiki; "" means the usual.
	service, rowsVolume string
	profiles            []string
}

var errKilled = errors.New("killed")

func (s *swarm) runCommand(c command, entry *node) (err error) {
	p := s.net.newProcess(fmt.Sprint("10.0.1.", 1+c.n%250))
	defer p.kill()
	ctx, cancel := context.WithTimeout(p.alive, patience)
	defer cancel()
	f := &form{command: c, swarm: s, ctx: progress.WithObserver(ctx, func(e progress.Event) {
		if os.Getenv(logVariable) != "" && e.Text != "" {
			fmt.Printf("       %s: %s\n", c.kit, e.Text)
		}
	})}
	s.tool.isOrdered.Store(c.verb == "up-tool")
	if verbs[c.verb].is(event) {
		err = verbs[c.verb].run(f)
	} else {
		err = f.connectAndRun(entry, p)
	}
	if p.alive.Err() != nil {
		err = errKilled
	}
	if err != nil {
		fmt.Printf("       %s: %v\n", c.kit, err)
	}
	return err
}

func (f *form) connectAndRun(entry *node, p *process) (err error) {
	if f.client, err = client.Dial(f.ctx, f.swarm.configOf(f.kit, entry, p)); err != nil {
		return err
	}
	defer f.client.Close()
	if f.instance, err = f.client.FindWhole(f.ctx, refOf(f.app)); f.app == proxy && appOf(f.instance) != proxy {
		f.instance, err = f.client.FindWhole(f.ctx, refOf(renamedProxy))
	}
	if err != nil && client.ExitCode(err) != api.ExitNotFound {
		return err
	}
	p.writesLeft.Store(int64(f.killedAfter))
	return verbs[f.verb].run(f)
}

func refOf(app string) client.Ref { return client.Ref{Text: app, Name: app, Slot: -1} }
