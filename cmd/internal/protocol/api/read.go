package api

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/place"
	"github.com/formthefog/formation/crdt/place/plan/explain"
	"github.com/formthefog/formation/crdt/place/plan/world"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/stmt"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/internal/lists"
)

func (s *server) handlePeers(*http.Request) (any, error) {
	return s.Host.Peers(), nil
}

func (s *server) handleDoctor(r *http.Request) (any, error) {
	return s.Host.Doctor(r.Context()), nil
}

func (s *server) handleStatus(r *http.Request) (any, error) {
	v, self := s.State.View(), s.Host.Self(CallerOf(r.Context()))
	out := Status{
		Version: s.Version, Network: self.Network, Self: self.Node.Key, Peers: len(s.Host.Peers()),
		Instances: map[string]int{StatusPending: 0, StatusSuccess: 0, StatusFailure: 0},
		Replicas:  map[string]int{}, Local: s.Guests.Count(), Capacity: s.Host.Capacity(),
	}
	for _, n := range v.Nodes() {
		out.Nodes++
		if n.Key == self.Node.Key || s.Placement.Live(n.Key) == "alive" {
			out.NodesAlive++
		}
	}
	for _, spec := range v.Instances() {
		word, _, _ := s.Placement.Status(v, spec)
		out.Instances[word]++
		for _, rep := range s.visibleReplicas(v, spec) {
			out.Replicas[rep.Phase]++
		}
	}
	return out, nil
}

func (s *server) handleInstances(r *http.Request) (any, error) {
	v := s.State.View()
	specs := v.Instances()
	if q := r.URL.Query().Get("owner"); q != "" {
		k, err := stmt.ParseKey(q)
		if err != nil {
			return nil, Problemf(ExitUsage, "owner: %v", err)
		}
		specs = v.InstancesOf(k)
	}
	out := []Instance{}
	for _, spec := range specs {
		out = append(out, s.convertInstance(v, spec, s.Now()))
	}
	return out, nil
}

// findInstance returns the instance whose ID is in the request's path.
func (s *server) findInstance(v *crdt.View, r *http.Request) (appspec.Spec, error) {
	id := r.PathValue("id")
	spec, ok := v.Instance(id)
	if !ok {
		return spec, Problemf(ExitNotFound, "no instance %s", id)
	}
	return spec, nil
}

// findOwnInstance is findInstance for requests that only the instance's owner may make.
func (s *server) findOwnInstance(v *crdt.View, r *http.Request) (appspec.Spec, error) {
	spec, err := s.findInstance(v, r)
	if err == nil && CallerOf(r.Context()).Owner != spec.Owner {
		err = Problemf(ExitNotAllowed, "instance %s belongs to another owner", spec.ID)
	}
	return spec, err
}

func (s *server) handleInstance(r *http.Request) (any, error) {
	v := s.State.View()
	spec, err := s.findInstance(v, r)
	if err != nil {
		return nil, err
	}
	out := s.convertInstance(v, spec, s.Now())
	out.FencePending = s.Enforces != nil && !s.Enforces(spec.ID, spec.EnforcedFence())
	for _, o := range s.Statements.Omitted(spec.ID) {
		w := Omitted{ID: o.ID.String(), Author: o.Author, Epoch: o.Epoch, SignedAt: time.Unix(o.SignedAt, 0).UTC(), FoundAt: o.FoundAt.UTC(), Keys: []string{}}
		for _, op := range o.Ops {
			w.Keys = append(w.Keys, op.Key)
		}
		out.Omitted = append(out.Omitted, w)
	}
	return out, nil
}

func (s *server) handleExplain(r *http.Request) (any, error) {
	v := s.State.View()
	spec, err := s.findInstance(v, r)
	if err != nil {
		return nil, err
	}
	out := s.Placement.Explain(v, spec)
	out.ID, out.Name = spec.ID, spec.Name
	out.Status, out.Reason, out.Code = s.Placement.Status(v, spec)
	out.Code = statusCode(out.Code, out.Reason)
	all := s.convertInstance(v, spec, s.Now()).Replicas
	for i := range out.Slots {
		out.Slots[i].Claims = lists.OrEmpty(lists.Filter(all, func(rep Replica) bool { return rep.Slot == out.Slots[i].Slot }))
	}
	return out, nil
}

func (s *server) convertInstance(v *crdt.View, spec appspec.Spec, now time.Time) Instance {
	word, reason, code := s.Placement.Status(v, spec)
	i := Instance{
		ID: spec.ID, Name: spec.Name, Owner: spec.Owner, Pack: spec.Pack, Generation: spec.Generation,
		Status: word, Reason: reason, Code: statusCode(code, reason), Expired: spec.Expired,
		Desired:  Desired{Replicas: spec.Replicas, Phase: string(spec.Phase)},
		Replicas: s.visibleReplicas(v, spec),
		Public:   s.PublicURLs(v, spec.ID),
		Spec: Spec{
			Restart: spec.Restart, VCPU: spec.VCPU, MemoryBytes: spec.MemoryBytes, BorrowedBytes: spec.BorrowedMemory(), DiskBytes: spec.DiskBytes,
			Restoring: restoringSlots(v, &spec), HeldFor: spec.HeldFor, Domains: reach.ServedDomains(v, spec),
			SSHKeys: spec.SSHKeys, Expose: reach.ShownPorts(&spec), Private: spec.Private, Networks: spec.Networks, Labels: spec.Labels, Region: spec.Region,
			Operators: spec.Operators, Partition: spec.Partition, Voters: spec.Voters, GPU: spec.GPU, Delegates: spec.Delegates,
			Jobs: JobsOf(spec.Jobs), JobsPaused: spec.JobsPaused, Fence: spec.Fence,
			Sleep: spec.Sleep, Paused: spec.Paused,
			AnyHost: spec.AnyHost, Leaving: spec.Leaving, Frozen: spec.Frozen, Replicate: spec.Replicate,
			Copies: spec.Copies, Backups: BackupSchedule{spec.Backups.Seconds, spec.Backups.Keep},
		},
	}
	i.Spec.Env, i.Spec.SealedEnv = SplitVariables(spec.Env)
	i.Confidential, i.Simulated = spec.IsConfidential(), spec.Grant != nil && spec.Grant.Simulated
	for _, r := range i.Replicas {
		if s.NewerKernel != nil && r.Kernel != "" && r.Pack == spec.Pack && !i.Confidential {
			i.NewerKernel = cmp.Or(i.NewerKernel, s.NewerKernel(v, place.ArchOf(spec.Labels), r.Kernel))
		}
	}
	addOwnCertificates(&i, v, now)
	s.addCopies(&i, v, spec, now)
	s.noteSilentIngresses(&i, v)
	return i
}

// visibleReplicas converts explain.ShownClaims. The claim of a dead node is shown as unhealthy.
func (s *server) visibleReplicas(v *crdt.View, spec appspec.Spec) []Replica {
	alive := map[stmt.Key]string{}
	for _, c := range v.Claims(spec.ID) {
		alive[c.Node] = s.Placement.Live(c.Node)
	}
	claims := s.Placement.Claims(v, spec.ID) // must follow Live: a node's claims are in doubt once it answers again
	out := []Replica{}
	isDead := func(k stmt.Key) bool { return alive[k] == "dead" }
	for _, c := range explain.ShownClaims(claims, isDead) {
		live := alive[c.Node]
		address, address6 := c.SlotAddresses()
		rep := Replica{
			Node: c.Node, Slot: c.Slot, Phase: string(c.Phase), Ready: c.Ready, Reason: c.Reason, Pack: c.Pack, Generation: c.SpecGeneration,
			Address: nilIfEmpty(address), Address6: nilIfEmpty(address6), MeshKey: nilIfEmpty(c.MeshKey),
			SSHHostKey: nilIfEmpty(c.SSHHostKey), Endpoint: nilIfEmpty(c.Endpoint), Accel: nilIfEmpty(c.Accel), Kernel: c.Kernel,
			StartedAt: unixTimeOrNil(c.StartedAt), ReadyAt: unixTimeOrNil(c.ReadyAt), Live: live,
			OnTrial: c.IsOnTrial(&spec), Undone: c.WhyUndone(&spec), CrashLoop: c.Release.CrashLoop,
			Copies: []Copy{}, Loss: world.LossEverything, DiskBytes: c.Disk, Asleep: c.Asleep && live != "dead", WokenBy: c.WokenBy, Written: c.Written,
		}
		if rep.Undone != "" && c.Release.Conflict {
			rep.UndoneCode = codes.Conflict
		}
		rep.Replaces, rep.StartedEmpty = world.Replaced(&spec, claims, c, isDead)
		why := c.Why()
		if live == "dead" {
			rep.Phase, rep.Ready, rep.Reason, why = "unhealthy", false, "its node does not answer", codes.Why{Code: codes.NodeSilent}
		}
		rep.Code, rep.ExitCode = cmp.Or(why.Code, phaseCode(c.Phase, c.Ready)), why.ExitCode
		out = append(out, rep)
	}
	slices.SortFunc(out, func(a, b Replica) int {
		return cmp.Or(cmp.Compare(a.Slot, b.Slot), a.Node.Compare(b.Node))
	})
	return out
}

func nilIfEmpty(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

func unixTimeOrNil(sec int64) *time.Time {
	if sec == 0 {
		return nil
	}
	return new(time.Unix(sec, 0).UTC())
}

// restoringSlots returns the slots with a restore that no node has finished.
func restoringSlots(v *crdt.View, spec *appspec.Spec) []int {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(spec.Restores)), func(slot int) bool {
		return slices.ContainsFunc(v.Claims(spec.ID), func(c crdt.Claim) bool { return c.Slot == slot && !c.AwaitsRestore(spec) })
	})
}
