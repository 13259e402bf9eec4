// Package guestconfig derives a guest's configuration from a spec and its pack. A node calls it for an
// ordinary guest. A confidential guest calls it itself, because it does not trust its node.
package guestconfig

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/formthefog/formation/crdt"
	"github.com/formthefog/formation/crdt/appspec"
	"github.com/formthefog/formation/crdt/names"
	"github.com/formthefog/formation/crdt/reach"
	"github.com/formthefog/formation/crdt/variable"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// volumesLabel is nodelabel.Volumes. Guests do not link that package.
const volumesLabel = "formd.volumes"

// Of returns the configuration of the guest in a slot. root is the spec's whole pack. The caller adds
// what belongs to the slot or the node: the SSH host key and the mesh. It also calls OpenVariables.
func Of(s *appspec.Spec, root *rootnode.Root, slot int) guestwire.Config {
	root, task := reduceForTask(s, root)
	g := guestConfig(s, root, slot)
	g.Task = task
	// The owner has asked for the data of a restore, whatever it hides.
	g.RefusesConflicts = s.HasFallback() && !s.Fallback.AllowsConflicts && s.Restores[slot].ID == ""
	if s.Labels[crdt.TasksLabel] != "" { // tasks and sandboxes end with their disks
		g.Ephemeral = []string{run.WholeDisk}
	}
	return g
}

// OpenVariables replaces the sealed variables of a configuration by what open returns for them.
func OpenVariables(g *guestwire.Config, open func(variable.Sealed) (string, error)) (err error) {
	for n, v := range g.Env {
		if !variable.IsSealed(v.Value) {
			continue
		}
		if g.Env[n].Value, err = open(variable.Sealed{Instance: g.Instance, Name: v.Key, Text: v.Value}); err != nil {
			return err
		}
	}
	for n := range g.Services {
		if err := OpenVariables(&g.Services[n].Config, open); err != nil {
			return err
		}
	}
	return nil
}

// Pack returns the part of a pack that an instance runs, with the layers and volumes that its guest
// gets. That is the whole pack, unless the instance is a task.
func Pack(s *appspec.Spec, root *rootnode.Root) *rootnode.Root {
	root, _ = reduceForTask(s, root)
	return root
}

// reduceForTask removes the entrypoint, health check, ports and volumes from a pack if the instance
// is a task of form run. A builder is a task whose spec asks for volumes, and keeps them. For other instances it returns the pack itself and no task.
func reduceForTask(s *appspec.Spec, root *rootnode.Root) (*rootnode.Root, *guestwire.Task) {
	task, ok := guestwire.ParseTask(s.Env)
	if !ok {
		return root, nil
	}
	if service := root.Run.FindService(s.Env[serviceVariable]); service != nil {
		root = root.ServiceAlone(service)
	}
	reduced := *root
	run := &reduced.Run
	run.Init, run.Entrypoint, run.Health, run.Expose = guestwire.InitAgent, nil, nil, nil
	if run.Project != "" { // the service's host name must lead to the service, not to its task
		run.OwnHostname = ""
	}
	if s.Labels[volumesLabel] == "" {
		for _, v := range run.Volumes {
			task.Folders = append(task.Folders, v.Path)
		}
		run.Volumes = nil
	}
	return &reduced, &task
}

// guestConfig returns the pack's run configuration, with the spec's environment, ports and keys
// added.
func guestConfig(s *appspec.Spec, root *rootnode.Root, slot int) guestwire.Config {
	run := &root.Run
	g := guestwire.Config{
		Hostname: s.Name, Instance: s.ID, Name: root.Name, Slot: slot, SSHKeys: s.SSHKeys,
		Workdir: run.Workdir, Entrypoint: run.Entrypoint, Restart: run.Restart, Init: run.Init,
		Expose: mergePorts(run.Expose, s.Expose), Health: guestHealth(run.Health),
		Settings: run.Settings,
	}
	for _, u := range run.Users {
		g.Users = append(g.Users, guestwire.User{
			Name: u.Name, UID: u.UID, PasswordHash: u.PasswordHash, SSHKeys: u.SSHAuthorizedKeys, Groups: u.Groups,
			Shell: u.Shell, Sudo: u.Sudo, LockPasswd: u.LockPassword, SSHPasswordAuth: u.SSHPasswordAuth,
			DisableRoot: u.DisableRoot, PasswordExpire: u.ExpirePassword,
		})
	}
	for _, e := range run.Env {
		g.Env = append(g.Env, guestwire.EnvVar{Scope: e.Scope, Key: e.Key, Value: e.Value})
	}
	for _, k := range slices.Sorted(maps.Keys(s.Env)) {
		g.Env = append(g.Env, guestwire.EnvVar{Key: k, Value: s.Env[k]})
	}
	if g.Services = guestServices(s, root, slot); len(g.Services) == 0 {
		g.ImagePorts = imagePorts(root, "")
	}
	if g.Hold = holdOf(s); g.Hold != nil {
		g.Services = nil
		g.Entrypoint, g.Mounts, g.Health, g.Init = nil, nil, nil, guestwire.InitAgent
	}
	return g
}

// mergePorts joins the pack's ports with those that the owner added. It skips entries that it
// cannot parse. Those come from another version, because form validates its own.
func mergePorts(pack []rootnode.Port, owner []string) []guestwire.Port {
	var out []guestwire.Port
	for _, p := range pack {
		out = append(out, guestwire.Port{Port: p.Port, Proto: p.Proto, Public: p.Public})
	}
	for _, word := range owner {
		if !strings.Contains(word, "/") {
			word += "/tcp"
		}
		x, ok := reach.ParsePort(word)
		if !ok || slices.ContainsFunc(out, func(p guestwire.Port) bool { return p.Port == x.Number && p.Proto == x.Proto }) {
			continue
		}
		out = append(out, guestwire.Port{Port: x.Number, Proto: x.Proto, Public: x.Public})
	}
	return out
}

// imagePorts reads a service's rootnode.ImagePortsLabel. "" means the only service of the pack.
func imagePorts(root *rootnode.Root, service string) (ports []int) {
	for _, l := range root.Run.Labels {
		if name, ok := strings.CutPrefix(l.Key, rootnode.ImagePortsLabel); ok && (service == "" || service == name) {
			for word := range strings.FieldsSeq(l.Value) {
				if port, err := strconv.ParseUint(word, 10, 16); err == nil {
					ports = append(ports, int(port))
				}
			}
		}
	}
	return ports
}

func guestHealth(h *rootnode.Health) *guestwire.Health {
	if h == nil {
		return nil
	}
	out := &guestwire.Health{
		Kind: h.Kind, Command: h.Command, Host: h.Host, Retries: h.Retries,
		IntervalSeconds: ceilSeconds(h.Interval), TimeoutSeconds: ceilSeconds(h.Timeout),
	}
	switch h.Kind {
	case guestwire.HealthTCP:
		out.Target = strconv.Itoa(h.Port)
	case guestwire.HealthHTTP:
		out.Target = strconv.Itoa(h.Port) + "/" + strings.TrimPrefix(h.Path, "/")
	}
	return out
}

func ceilSeconds(ms int64) int { return int((ms + 999) / 1000) }

// holdOf returns why the guests of an instance must not run its app, or nil.
func holdOf(s *appspec.Spec) *guestwire.Hold {
	awaited, again := s.Env[guestwire.VolumesVariable] == guestwire.VolumesAwaited, s.Env[guestwire.VolumesCommand]
	switch {
	case awaited && (again != "" || len(s.HeldFor) == 0):
		reason := guestwire.ReasonRestoringVolumes
		if again != "" {
			reason += "; if that was interrupted, run it again"
			if whole := reason + ": " + again; len(whole) <= guestwire.MaxReason/2 { // half a command is worse than none
				reason = whole
			}
		}
		return &guestwire.Hold{Code: codes.AwaitsData, Reason: reason}
	case slices.Contains(s.HeldFor, appspec.UnknownSecrets):
		return &guestwire.Hold{Code: codes.Held, Reason: "its app is held until its secrets are set; once it has all that it needs: form start " + s.Name}
	case len(s.HeldFor) > 0:
		return &guestwire.Hold{Code: codes.Held, Reason: HeldReason(s.HeldFor)}
	}
	return nil
}

// HeldReason describes an app that is held for some entries of appspec.Spec.HeldFor.
func HeldReason(names []string) string {
	return "its app is held until these secrets are set: " + strings.Join(run.DescribeSecrets(names), ", ")
}

// serviceVariable names the compose service of a program, and of a task.
const serviceVariable = "FORM_SERVICE"

// guestServices returns the configuration of each service that shares the VM, as if it had its own instance.
func guestServices(s *appspec.Spec, root *rootnode.Root, slot int) (out []guestwire.Service) {
	known := names.Services(s.Name, s.Env)
	var folders map[string]string
	if at := slices.IndexFunc(root.Run.Labels, func(l rootnode.EnvVar) bool { return l.Key == guestwire.ServiceFoldersLabel }); at >= 0 {
		folders = guestwire.ParseServiceFolders(root.Run.Labels[at].Value)
	}
	for i, service := range root.Run.Services {
		spec, alone := *s, root.ServiceAlone(&root.Run.Services[i])
		if at := slices.IndexFunc(known, func(n names.Service) bool { return n.Name == service.Name && n.Instance != "" }); at >= 0 {
			spec.Name, alone.Name = known[at].Instance, known[at].Instance
		}
		spec.Expose, spec.Env = nil, map[string]string{}
		maps.Copy(spec.Env, s.Env)
		spec.Env[serviceVariable] = service.Name
		out = append(out, guestwire.Service{
			Name: service.Name, Layers: service.Layers, DependsOn: service.DependsOn, Network: service.Network, Job: service.Job,
			Own: root.IsNamedAfter(service.Name), Stopped: slices.Contains(strings.Split(s.Env[guestwire.StoppedVariable], ","), service.Name),
			Folder: folders[service.Name], Config: guestConfig(&spec, alone, slot),
		})
		out[i].Config.ImagePorts = imagePorts(root, service.Name)
	}
	return out
}
