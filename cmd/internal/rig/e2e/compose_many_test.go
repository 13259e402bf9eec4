//go:build e2e

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	v1 "github.com/google/go-containerregistry/pkg/v1"

	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/internal/testing/imagetest"
	"github.com/formthefog/formation/internal/testing/testtier"
)

// The project has more services than form serves streams of packs, and than a node serves requests of one form.
func TestE2EUpWithManyServices(t *testing.T) {
	t.Parallel()
	count := api.MaxStreamsPerPeer + 8
	if testtier.All() {
		count = crdt.MaxInstances
	}
	s := emptyReleasedSwarm(t)
	node := s.startNode("--cpus", "512", "--memory", "512G", "--disk", "8192G")
	s.ticket = strings.TrimSpace(s.as(node).must("net", "invite", "--role", "node,owner"))
	registry := imagetest.NewRegistry()
	t.Cleanup(registry.Close)
	text := "name: many\nservices:\n"
	for n := range count {
		layer := imagetest.Must(imagetest.Layer(imagetest.Program("app", fmt.Sprint(n))))
		imagetest.Must(registry.Push(fmt.Sprint("library/app:", n), imagetest.Must(imagetest.Image(v1.Config{Cmd: []string{"/app"}}, layer))))
		text += fmt.Sprintf("  s%d: {image: 'app:%d', mem_limit: 256m}\n", n, n)
	}
	writeProjectFile(t, s.file("many/compose.yaml"), text)
	me := s.via(node)
	me.extra = append(me.extra, packer.MirrorsVariable+"=*="+registry.Host, "COMPOSE_FILE="+s.file("many/compose.yaml"))
	me.setUp()

	if out := me.must("up", "-d"); strings.Count(out, "created") != count {
		t.Fatalf("form up -d has not created %d services:\n%s", count, out)
	}

	log := imagetest.Must(os.Create(filepath.Join(s.dir, "up.log")))
	defer log.Close()
	ctx, stop := context.WithCancel(t.Context())
	attached := me.command(ctx, me.form, "up")
	attached.Stdout, attached.Stderr = log, log
	must(t, attached.Start())
	defer attached.Wait() // stop kills it
	defer stop()
	s.eventually(time.Duration(count)*5*time.Second, "form up to show the log of each service", func() error {
		said := string(imagetest.Must(os.ReadFile(log.Name())))
		for n := range count {
			if !strings.Contains(said, fmt.Sprintf("s%d | ", n)) {
				return fmt.Errorf("s%d is missing:\n%s", n, said)
			}
		}
		return nil
	})
}
