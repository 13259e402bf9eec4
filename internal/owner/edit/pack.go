package edit

import (
	"fmt"
	"maps"
	"strings"

	"github.com/ipfs/go-cid"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan"
	"github.com/formthefog/formation/crdt/policy"
	"github.com/formthefog/formation/internal/owner/client"
	"github.com/formthefog/formation/internal/protocol/guestwire"
	"github.com/formthefog/formation/internal/protocol/jobspec"
	"github.com/formthefog/formation/store"
)

// setSpecServices marks a spec whose pack has services, and unmarks any other. It changes s.Labels in place.
func setSpecServices(s *crdt.Spec, root *store.Root) {
	var list []string
	for _, service := range root.Run.Services {
		list = append(list, service.Name)
	}
	if len(list) > 0 {
		value := names.FormatServices(strings.TrimPrefix(root.Name, root.Run.Project+"-"), list)
		s.Env = client.Edits{Set: map[string]string{names.ServicesVariable: value}}.ApplyTo(s.Env)
	} else if s.Env[names.ServicesVariable] != "" {
		s.Env = client.Edits{Drop: []string{names.ServicesVariable, guestwire.StoppedVariable}}.ApplyTo(s.Env)
	}
	if delete(s.Labels, plan.ServicesLabel); root.Run.NeedsServices() {
		s.Labels = client.Edits{Set: map[string]string{plan.ServicesLabel: plan.ServicesRun}}.ApplyTo(s.Labels)
	}
}

// SetSpecPack writes a pack and its settings into a spec, except the number of replicas.
func SetSpecPack(s *crdt.Spec, id cid.Cid, root *store.Root) {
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
	s.VCPU, s.MemoryBytes, s.DiskBytes = root.Run.VCPU, root.Run.MemoryBytes, root.Run.HostDisk()
	s.Labels = maps.Clone(s.Labels)
	delete(s.Labels, plan.VolumesLabel)
	if len(root.Run.Volumes) > 0 {
		s.Labels = client.Edits{Set: map[string]string{plan.VolumesLabel: plan.VolumesKept}}.ApplyTo(s.Labels)
	}
	delete(s.Labels, plan.ImagesLabel)
	if root.Run.Image != "" {
		s.Labels = client.Edits{Set: map[string]string{plan.ImagesLabel: plan.ImagesRun}}.ApplyTo(s.Labels)
	}
	delete(s.Labels, plan.MountsLabel)
	if root.Run.NeedsMerging() {
		s.Labels = client.Edits{Set: map[string]string{plan.MountsLabel: plan.MountsMerged}}.ApplyTo(s.Labels)
	}
	delete(s.Labels, place.ArchLabel)
	if root.Arch != "" {
		s.Labels = client.Edits{Set: map[string]string{place.ArchLabel: root.Arch}}.ApplyTo(s.Labels)
	}
	setSpecServices(s, root)
	s.Partition = root.Run.Partition
	var options []string
	s.Expose = nil
	for _, p := range root.Run.Expose {
		port := policy.Port{Number: p.Port, Proto: p.Proto, Public: p.Public}
		s.Expose = append(s.Expose, port.String())
		if p.Sticky {
			options = append(options, policy.StickyEntry(port))
		}
		if p.ServedAs != 0 {
			options = append(options, policy.ServedAsEntry(port, p.ServedAs))
		}
	}
	s.Expose = append(s.Expose, options...)
	var gpus []string
	for _, g := range root.Run.GPU {
		gpus = append(gpus, fmt.Sprintf("%s:%d", g.Model, g.Count))
	}
	s.GPU = strings.Join(gpus, ",")
}
