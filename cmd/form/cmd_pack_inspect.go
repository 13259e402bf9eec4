package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/ipfs/go-cid"
	"github.com/spf13/cobra"

	"github.com/formthefog/formation/cmd/form/internal/cli"
	"github.com/formthefog/formation/cmd/internal/owner/app/publish"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/text/phrase"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store"
	"github.com/formthefog/formation/store/rootnode"
)

func newPackInspectCommand(a *app) *cobra.Command {
	return &cobra.Command{
		Use: "inspect CID|NAME", Short: "show the settings and layers of a pack or base", Args: argsBetween(1, 1, "one CID or NAME"),
		RunE: a.onStore(func(ctx context.Context, s *store.Store, args []string) error {
			return a.runPackInspect(ctx, s, args[0])
		}),
	}
}

func (a *app) runPackInspect(ctx context.Context, s *store.Store, arg string) error {
	id, err := a.resolvePack(ctx, s, arg)
	if err != nil {
		return err
	}
	root, err := s.Pack(ctx, id)
	if err != nil {
		base, berr := s.Base(ctx, id)
		if berr != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
		v := baseJSON{CID: id.String(), Base: base, Packages: lists.OrEmpty(base.Packages), Author: packer.AuthorOf(base.Author)}
		return a.p.PrintResult(v, func(w io.Writer) { writeBase(w, id, base) })
	}
	published, err := publish.ListLocal(a.packStore())
	if err != nil {
		return err
	}
	v := newPackJSON(id, root)
	v.Published = published[id.String()]
	if ipfsRoot, err := s.IPFSRoot(id); err == nil {
		v.IPFSRoot = ipfsRoot.String()
	} else if !errors.Is(err, store.ErrNotFound) { // its base may have been removed
		return err
	}
	return a.p.PrintResult(v, func(w io.Writer) { writePack(w, v, root) })
}

func writeBase(w io.Writer, id cid.Cid, b *rootnode.Base) {
	cli.Pairs(w,
		[2]string{"cid", id.String()}, [2]string{"kind", "base"}, [2]string{"name", b.Name},
		[2]string{"author", packer.AuthorOf(b.Author)}, [2]string{"arch", b.Arch}, [2]string{"kernel", b.KernelVersion},
		[2]string{"packages", fmt.Sprint(len(b.Packages))}, [2]string{"made", b.Provenance})
	fmt.Fprintln(w)
	writeEntries(w, b.Entries()...)
}

func writePack(w io.Writer, v packJSON, p *rootnode.Root) {
	r := p.Run
	var expose []string
	for _, x := range r.Expose {
		text := fmt.Sprintf("%d/%s", x.Port, x.Proto)
		if x.Public {
			text += " public"
		}
		if x.Sticky {
			text += " sticky"
		}
		expose = append(expose, text)
	}
	users := lists.Join(r.Users, " ", func(u rootnode.User) string { return u.Name })
	env := lists.Join(r.Env, " ", func(e rootnode.EnvVar) string { return e.Key })
	parent := ""
	if p.Parent != nil {
		parent = p.Parent.String()
	}
	replicas := textIf(r.Replicas > 0, fmt.Sprint(r.Replicas))
	published := textIf(v.Published, "yes, anybody can download it")
	cli.Pairs(w, append([][2]string{
		{"cid", v.CID}, {"kind", "pack"}, {"name", p.Name}, {"published", published}, {"ipfs root", v.IPFSRoot},
		{"description", p.Description}, {"author", packer.AuthorOf(p.Author)},
		{"base", p.Base.String()}, {"parent", parent}, {"message", p.Message},
		{"vcpu", fmt.Sprint(r.VCPU)}, {"memory", phrase.Memory(r.MemoryBytes, r.BorrowedBytes)},
		{"disk", phrase.Bytes(r.DiskBytes)}, {"replicas", replicas},
		{"users", users}, {"env", env},
		{"workdir", r.Workdir}, {"entrypoint", packer.QuoteArgs(r.Entrypoint)},
		{"expose", strings.Join(expose, " ")}, {"restart", r.Restart},
		{"init", r.Init}, {"partition", r.Partition}, {"labels", packer.LabelsOf(r)},
	}, r.Settings.Pairs()...)...)
	if len(r.Services) > 0 {
		fmt.Fprintln(w)
		cli.TableOf(w, r.Services, []string{"SERVICE", "IMAGE", "ENTRYPOINT"}, func(s rootnode.Service) []string {
			return []string{s.Name, s.Run.Image, packer.QuoteArgs(s.Run.Entrypoint)}
		})
	}
	if len(p.Layers) > 0 {
		fmt.Fprintln(w)
		writeEntries(w, p.Layers...)
	}
}

func writeEntries(w io.Writer, entries ...rootnode.Entry) {
	cli.TableOf(w, entries, []string{"ENTRY", "ROOT", "SIZE", "FORMAT"}, func(e rootnode.Entry) []string {
		return []string{e.Kind, e.Root.String(), phrase.Bytes(uint64(e.Size)), e.Format}
	})
}

// packJSON is a pack as --json shows it: the stored form, with the author as a peer ID, durations
// in seconds, and lists that are never null. Its fields hide embedded fields with the same key.
type packJSON struct {
	CID string `json:"cid"`
	*rootnode.Root
	Layers []rootnode.Entry `json:"layers"`
	Run    runJSON          `json:"run"`
	Author string           `json:"author"`

	Published bool   `json:"published,omitempty"`
	IPFSRoot  string `json:"ipfs_root,omitempty"`
}

type runJSON struct {
	rootnode.RunConfig
	Users      []userJSON        `json:"users"`
	Env        []rootnode.EnvVar `json:"env"`
	Entrypoint []string          `json:"entrypoint"`
	Expose     []rootnode.Port   `json:"expose"`
	Health     *healthJSON       `json:"health,omitempty"`
	GPU        []rootnode.GPU    `json:"gpu"`
	Labels     []rootnode.EnvVar `json:"labels"`
}

type userJSON struct {
	rootnode.User
	SSHAuthorizedKeys []string `json:"ssh_authorized_keys"`
	Groups            []string `json:"groups"`
}

type healthJSON struct {
	Kind     string   `json:"kind"`
	Command  []string `json:"command"`
	Port     int      `json:"port,omitempty"`
	Path     string   `json:"path,omitempty"`
	Host     string   `json:"host,omitempty"`
	Interval float64  `json:"interval_seconds"`
	Timeout  float64  `json:"timeout_seconds"`
	Retries  int      `json:"retries"`
}

type baseJSON struct {
	CID string `json:"cid"`
	*rootnode.Base
	Packages []string `json:"packages"`
	Author   string   `json:"author"`
}

// newPackJSON converts a pack, and redacts its password hashes.
func newPackJSON(id cid.Cid, pack *rootnode.Root) packJSON {
	p := packer.Redact(pack)
	r := p.Run
	w := packJSON{
		CID: id.String(), Root: p, Layers: lists.OrEmpty(p.Layers), Author: packer.AuthorOf(p.Author),
		Run: runJSON{
			RunConfig: r, Users: []userJSON{}, Env: lists.OrEmpty(r.Env), Entrypoint: lists.OrEmpty(r.Entrypoint), Expose: lists.OrEmpty(r.Expose),
			GPU: lists.OrEmpty(r.GPU), Labels: lists.OrEmpty(r.Labels),
		},
	}
	for _, u := range r.Users {
		w.Run.Users = append(w.Run.Users, userJSON{u, lists.OrEmpty(u.SSHAuthorizedKeys), lists.OrEmpty(u.Groups)})
	}
	if h := r.Health; h != nil {
		w.Run.Health = &healthJSON{
			Kind: h.Kind, Command: lists.OrEmpty(h.Command), Port: h.Port, Path: h.Path, Host: h.Host,
			Interval: float64(h.Interval) / 1000, Timeout: float64(h.Timeout) / 1000, Retries: h.Retries,
		}
	}
	return w
}
