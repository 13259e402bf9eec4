package compose

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"path"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/cmd/internal/owner/pack/checkout"
	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

const (
	// defaultMemory is more than a Formfile's: a container without a limit has all of its
	// host's memory, and MySQL or a JVM does not start in 512 MiB.
	defaultMemory = 1 << 30
	// defaultReserved is the part of defaultMemory that a node reserves.
	defaultReserved = 256 << 20
	// kernelMemory is added to a limit, which in Docker counts the program alone.
	kernelMemory = 64 << 20
	extension    = "x-formation"
)

// translator is the state of one Load.
type translator struct {
	ctx     context.Context
	options Options
	sources *sources
	project *types.Project // only the selected services
	all     types.Services // including unselected services
	secrets types.Secrets  // of all services
	out     *Project
	asked   []string // the services that the command names, or else those of its profiles; with their dependencies

	private  []fs.FileInfo                 // files that never enter a pack
	builds   map[string]*Build             // by service
	previous map[string]rootnode.RunConfig // of the present instances, by name; see Inherit
	vms      map[string]*SharedVM          // by service
	ports    map[int]string                // the service that has a local port

	details  types.ConfigDetails
	warnings []string               // from reading them
	raw      map[string]*rawService // by service
	known    types.Mapping          // the variables that are set or kept
	kept     types.Mapping          // see recoverVariables
	dotEnvs  []checkout.EnvFile     // the files of variables for interpolation
	deleted  map[string]bool        // from one of those
	lost     map[string]bool
	differs  map[string]bool // the services have stored different values
	deployed Deployed
	stored   map[string]storedService // see listStored
}

func (t *translator) addFinding(level Level, at key, format string, args ...any) {
	t.out.Findings = append(t.out.Findings, t.sources.newFinding(level, at, format, args...))
}

func (t *translator) checkSettings(at key, s run.Settings) bool {
	err := s.Check()
	if err != nil {
		t.addFinding(Refusal, at, "%v", err)
	}
	return err == nil
}

func (s *Service) key(more ...string) key { return key{"services", s.Name}.with(more...) }

// Finding returns a finding at the named key of the service.
func (s *Service) Finding(level Level, name, text string) Finding {
	return s.sources.newFinding(level, s.key(name), "%s", text)
}

// Refuse returns the finding for an error of NewRelease.
func (s *Service) Refuse(err error) Finding {
	if errors.Is(err, ErrNoPublicPort) {
		return s.Finding(Refusal, "ports", err.Error())
	}
	return s.sources.newFinding(Refusal, s.key(), "%v", err)
}

func (t *translator) translateProject() error {
	t.builds, t.ports = map[string]*Build{}, map[int]string{}
	t.secrets = t.project.Secrets
	t.markPrivateFiles()
	if err := t.selectServices(); err != nil {
		return err
	}
	t.applyRules(reflect.ValueOf(t.project), nil, nil)
	t.translateProjectExtension()
	if len(t.project.Services) == 0 {
		t.addFinding(Refusal, key{"services"}, "no service is active; add one, or choose a --profile")
	}
	if len(t.project.Networks) > 1 {
		t.addFinding(Note, key{"networks"}, "networks do not separate the services of one project")
	}
	t.checkVolumeDrivers()
	t.checkFixedAddresses()
	aliases := t.collectAliases()
	for _, name := range t.project.ServiceNames() {
		s := &Service{
			Name: name, Instance: run.ServiceInstance(t.out.Name, name), Secrets: map[string][]byte{},
			project: t.out.Name, config: t.project.Services[name], siblings: t.all, sources: t.sources, copies: map[string]fileCopy{},
		}
		s.stored, s.kept = t.stored[s.Instance], map[string]keptFiles{}
		t.checkOverrides(s)
		t.recordChoice(s)
		t.translateSharing(s)
		t.translateNames(s, aliases)
		t.translateImage(s)
		t.translateProcess(s)
		t.translateEnvironment(s)
		t.recordVariables(s)
		t.translateDependencies(s)
		t.translateRestart(s)
		t.translateSize(s)
		t.translateRun(s)
		t.translatePorts(s)
		t.translateExtension(s)
		t.translateMounts(s)
		t.out.Services = append(t.out.Services, s)
	}
	t.finishSharedVMs()
	t.checkChosenFiles()
	return cmp.Or(t.checkPruned(), t.checkUnset())
}

func (t *translator) selectServices() (err error) {
	for _, name := range slices.Concat(t.options.Services, t.options.Public, t.options.Private) {
		if _, ok := t.all[name]; !ok {
			return fmt.Errorf("the project has no service %q; it has %s", name, strings.Join(sortedKeys(t.all), ", "))
		}
	}
	if err := t.activateProfiles(); err != nil {
		return err
	}
	active := t.project
	if t.project, err = active.WithSelectedServices(t.options.Services); err != nil {
		return err
	}
	if err := t.groupServices(active); err != nil {
		return err
	}
	t.project = t.project.WithoutUnnecessaryResources()
	return nil
}

func (t *translator) translateProcess(s *Service) {
	c := s.config
	s.Attach = c.Attach == nil || *c.Attach
	s.config.User = strings.TrimSuffix(c.User, ":") // "${UID}:${GID}" with neither set
	t.checkSettings(s.key("user"), run.Settings{User: s.config.User})
	t.checkSettings(s.key("stop_signal"), run.Settings{StopSignal: c.StopSignal})
	t.translateSystem(s)
	t.translateLimits(s)
	t.translateStopHooks(s)
	t.translateHostname(s)
	if h := c.HealthCheck; h != nil && h.StartPeriod != nil {
		t.checkSettings(s.key("healthcheck", "start_period"), run.Settings{StartPeriod: int(time.Duration(*h.StartPeriod).Seconds())})
	}
	if c.WorkingDir != "" && !path.IsAbs(c.WorkingDir) {
		t.addFinding(Refusal, s.key("working_dir"), "%q is not absolute; begin it with /", c.WorkingDir)
	}
	if !slices.Contains([]string{"", "private", "shareable"}, c.Ipc) {
		t.addFinding(Refusal, s.key("ipc"), "services share no memory; remove the key")
	}
}

// dockerHost stands for the address of Docker's host in extra_hosts.
const dockerHost = "host-gateway"

// translateSystem reads a service's stop_grace_period, extra_hosts and sysctls.
func (t *translator) translateSystem(s *Service) {
	c, y := s.config, &s.settings
	if c.StopGracePeriod != nil {
		d, at := time.Duration(*c.StopGracePeriod), s.key("stop_grace_period")
		if d < 0 {
			t.addFinding(Refusal, at, "%s is negative; use a duration such as 90s", d)
		} else if d > run.MaxStopTimeout*time.Second {
			t.addFinding(Warning, at, "the limit is 1h; a program that needs longer to stop is killed")
		}
		y.StopTimeout = int((min(max(d, time.Second), run.MaxStopTimeout*time.Second) + time.Second - 1) / time.Second)
	}
	for _, name := range sortedKeys(c.ExtraHosts) {
		for _, address := range slices.Sorted(slices.Values(c.ExtraHosts[name])) {
			if address == dockerHost {
				t.addFinding(Warning, s.key("extra_hosts"), "%s is ignored: a service cannot reach the node that runs it; write an address instead of %s", name, dockerHost)
				continue
			}
			y.Hosts = append(y.Hosts, run.Host{Name: name, Address: address})
		}
	}
	for _, name := range sortedKeys(c.Sysctls) {
		y.Sysctls = append(y.Sysctls, run.Sysctl{Name: name, Value: c.Sysctls[name]})
	}
	t.checkSettings(s.key("extra_hosts"), run.Settings{Hosts: y.Hosts})
	t.checkSettings(s.key("sysctls"), run.Settings{Sysctls: y.Sysctls})
}

func (t *translator) translateEnvironment(s *Service) {
	s.variables = map[string]string{}
	own := s.config.Environment.Resolve(t.project.Environment.Resolve)
	known := t.project.Environment.Clone().Merge(own.ToMapping())
	t.readEnvFiles(s, known)
	for name, value := range own {
		delete(s.variables, name)
		if value != nil {
			s.variables[name] = *value
		}
	}
	for name, value := range s.variables {
		if !run.IsImageVariable(name) || strings.ContainsRune(value, 0) {
			t.addFinding(Refusal, s.key("environment", name), "is not a valid variable; write NAME=value, with no space in the name and no zero byte")
		}
	}
}

func (t *translator) translateDependencies(s *Service) {
	for _, name := range sortedKeys(s.config.DependsOn) {
		if _, selected := t.project.Services[name]; selected {
			d := s.config.DependsOn[name]
			s.DependsOn = append(s.DependsOn, Dependency{name, d.Condition, d.Required, d.Restart})
		}
	}
	for _, other := range t.all {
		s.Job = s.Job || other.DependsOn[s.Name].Condition == Completed
	}
}

func (t *translator) translateRestart(s *Service) {
	restart, at := s.config.Restart, s.key("restart")
	if d := s.config.Deploy; d != nil && d.RestartPolicy != nil {
		restart, at = cmp.Or(d.RestartPolicy.Condition, "any"), s.key("deploy", "restart_policy", "condition")
	}
	s.Restart = "on-failure"
	switch {
	case restart == "no" || restart == "none" || restart == "" && s.Job:
		s.Restart = "never" // a migration that failed half-way must not repeat automatically
	case restart == "" || restart == "on-failure":
	case strings.HasPrefix(restart, "on-failure:"):
		t.addFinding(Note, at, "runs as on-failure: the program starts again until it exits with code 0")
	case restart != "always" && restart != "unless-stopped" && restart != "any":
		t.addFinding(Refusal, at, "%q is unknown; use no, always, on-failure or unless-stopped", restart)
	case s.Job:
		t.addFinding(Note, at, "runs as on-failure, because another service waits for it to complete")
	default:
		s.Restart = "always"
	}
}

func (t *translator) translateSize(s *Service) {
	c := s.config
	deploy := cmp.Or(c.Deploy, &types.DeployConfig{})
	limit, reserved := cmp.Or(deploy.Resources.Limits, &types.Resource{}), cmp.Or(deploy.Resources.Reservations, &types.Resource{})
	either := func(short string, long ...string) key {
		if t.sources.findKey(s.key(short)).depth == len(s.key(short)) {
			return s.key(short)
		}
		return s.key(long...)
	}
	if s.Replicas = c.GetScale(); s.Replicas < 0 || s.Replicas > formfile.MaxReplicas {
		t.addFinding(Refusal, either("scale", "deploy", "replicas"), "use 0 to %d replicas", formfile.MaxReplicas)
	}
	if deploy.Mode != "" && deploy.Mode != "replicated" {
		t.addFinding(Warning, s.key("deploy", "mode"), "ignored: set deploy.replicas")
	}
	cpus := math.Ceil(float64(cmp.Or(float32(limit.NanoCPUs), c.CPUS, float32(c.CPUCount), float32(reserved.NanoCPUs), 1)))
	if s.VCPU = int(cpus); s.VCPU < 1 || s.VCPU > formfile.MaxVCPU {
		t.addFinding(Refusal, either("cpus", "deploy", "resources"), "use more than 0 and at most %d CPUs", formfile.MaxVCPU)
	}
	memory := max(limit.MemoryBytes, c.MemLimit)
	if memory <= 0 {
		least := max(defaultReserved-kernelMemory, reserved.MemoryBytes, c.MemReservation)
		memory = max(defaultMemory-kernelMemory, least)
		s.Borrowed = roundToMiB(uint64(memory)) - roundToMiB(uint64(least))
	}
	if s.MemoryBytes = max(roundToMiB(uint64(memory)+kernelMemory), formfile.MinMemoryBytes); s.MemoryBytes > formfile.MaxMemoryBytes {
		t.addFinding(Refusal, either("mem_limit", "deploy", "resources"), "a VM has at most %dM of memory", formfile.MaxMemoryBytes>>20)
	}
}

func roundToMiB(n uint64) uint64 { return (n + 1<<20 - 1) >> 20 << 20 }

// readExtension returns the x-formation below at, and refuses keys that are not allowed.
func (t *translator) readExtension(at key, all types.Extensions, allowed ...string) map[string]any {
	const known = "a project takes confidential; a service takes public, domain, jobs, disk, ephemeral, replicate, sleep, egress, isolated and lifetime; a volume takes size"
	values, ok := all[extension].(map[string]any)
	if !ok && all[extension] != nil {
		t.addFinding(Refusal, at.with(extension), "must be a mapping: %s", known)
	}
	for name := range values {
		if !slices.Contains(allowed, name) {
			t.addFinding(Refusal, at.with(extension, name), "unknown key: %s", known)
		}
	}
	return values
}

func (t *translator) readDiskSize(at key, value any, otherwise uint64) uint64 {
	if value == nil {
		return otherwise
	}
	var size types.UnitBytes
	if err := size.DecodeMapstructure(fmt.Sprint(value)); err != nil || size < run.MinVolumeBytes || size > run.MaxVolumeBytes {
		t.addFinding(Refusal, at, "use a size from 1G to 65535G")
		return otherwise
	}
	return roundToMiB(uint64(size))
}

func (t *translator) translateProjectExtension() {
	switch t.readExtension(nil, t.project.Extensions, "confidential")["confidential"] {
	case nil, false:
	case true:
		t.out.Confidential = run.ConfidentialOn
	case run.ConfidentialLocked:
		t.out.Confidential = run.ConfidentialLocked
	default:
		t.addFinding(Refusal, key{extension, "confidential"}, "use true, false or locked")
	}
}

func (t *translator) translateExtension(s *Service) {
	values := t.readExtension(s.key(), s.config.Extensions, "public", "domain", "disk",
		"ephemeral", "jobs", "replicate", "sleep", "egress", "isolated", "lifetime", "networks")
	t.translateNetworks(s, values["networks"])
	t.translateFence(s, values)
	if value, isGiven := values["sleep"]; isGiven {
		if err := s.settings.Sleep.Set(fmt.Sprint(value)); err != nil {
			t.addFinding(Refusal, s.key(extension, "sleep"), "%v", err)
		}
	}
	s.DiskBytes = formfile.DefaultDiskBytes
	for _, name := range sortedKeys(s.config.StorageOpt) {
		at := s.key("storage_opt", name)
		if name == "size" {
			s.DiskBytes = max(s.DiskBytes, t.readDiskSize(at, s.config.StorageOpt[name], 0)) // a disk cannot shrink
		} else {
			t.addFinding(Note, at, "ignored: the disk of a VM has only a size")
		}
	}
	s.DiskBytes = t.readDiskSize(s.key(extension, "disk"), values["disk"], s.DiskBytes)
	t.translatePublic(s, values["public"])
	t.translateDomains(s, values["domain"])
	t.translateJobs(s, values["jobs"])
	t.translateEphemeral(s, values["ephemeral"])
	if value := values["replicate"]; value != nil {
		var err error
		if s.settings.Replicate, err = run.ParseReplication(fmt.Sprint(value)); err != nil {
			t.addFinding(Refusal, s.key(extension, "replicate"), "%v", err)
		}
	}
}
