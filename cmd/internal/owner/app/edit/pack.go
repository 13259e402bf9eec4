package edit

import (
	"fmt"
	"maps"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/cmd/internal/owner/conn/client"
	"github.com/formthefog/formation/cmd/internal/protocol/jobspec"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/nodelabel"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/lists"
	"github.com/formthefog/formation/store/rootnode"
)

// setSpecServices marks a spec whose pack has services, and unmarks any other. It changes s.Labels in place.
func setSpecServices(s *appspec.Spec, root *rootnode.Root) {
	if list := lists.Map(root.Run.Services, func(s rootnode.Service) string { return s.Name }); len(list) > 0 {
		value := names.FormatServices(strings.TrimPrefix(root.Name, root.Run.Project+"-"), list)
		s.Env = client.Edits{Set: map[string]string{names.ServicesVariable: value}}.ApplyTo(s.Env)
	} else if s.Env[names.ServicesVariable] != "" {
		s.Env = client.Edits{Drop: []string{names.ServicesVariable, guestwire.StoppedVariable}}.ApplyTo(s.Env)
	}
	setLabelIf(root.Run.NeedsServices(), s, nodelabel.Services, nodelabel.ServicesRun)
}

// setLabelIf gives a spec a label that its pack needs, and otherwise removes the label. It changes s.Labels in place.
func setLabelIf(isNeeded bool, s *appspec.Spec, label, value string) {
	delete(s.Labels, label)
	if isNeeded {
		s.Labels = client.Edits{Set: map[string]string{label: value}}.ApplyTo(s.Labels)
	}
}

// SetSpecPack writes a pack and its settings into a spec, except the number of replicas.
func SetSpecPack(s *appspec.Spec, id cid.Cid, root *rootnode.Root) {
	jobs := s.Jobs
	switch previous, _ := s.Previous(); id.String() {
	case s.Pack:
	case previous.Pack: // a ship may have changed its jobs after it was built
		jobs = previous.Jobs
	default:
		jobs = jobspec.WithPack(jobs, &root.Run)
	}
	jobspec.Replace(s, jobs)
	s.Pack = id.String()
	s.VCPU, s.DiskBytes = root.Run.VCPU, root.Run.HostDisk()
	s.SetMemory(root.Run.MemoryBytes, root.Run.BorrowedBytes)
	s.Labels = maps.Clone(s.Labels)
	setLabelIf(len(root.Run.Volumes) > 0, s, nodelabel.Volumes, nodelabel.VolumesKept)
	setLabelIf(root.Run.Image != "", s, nodelabel.Images, nodelabel.ImagesRun)
	setLabelIf(root.Run.NeedsMerging(), s, nodelabel.Mounts, nodelabel.MountsMerged)
	setLabelIf(root.Arch != "", s, place.ArchLabel, root.Arch)
	setSpecServices(s, root)
	s.Partition = root.Run.Partition
	var options []string
	s.Expose = nil
	for _, p := range root.Run.Expose {
		port := reach.Port{Number: p.Port, Proto: p.Proto, Public: p.Public}
		s.Expose = append(s.Expose, port.String())
		if p.Sticky {
			options = append(options, reach.StickyEntry(port))
		}
		if p.ServedAs != 0 {
			options = append(options, reach.ServedAsEntry(port, p.ServedAs))
		}
	}
	s.Expose = append(s.Expose, options...)
	s.GPU = lists.Join(root.Run.GPU, ",", func(g rootnode.GPU) string { return fmt.Sprintf("%s:%d", g.Model, g.Count) })
}
