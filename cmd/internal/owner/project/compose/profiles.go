package compose

import (
	"crypto/rand"
	"slices"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/formthefog/formation/store/run"
)

// A service behind a profile may be a tool, such as a restore. Naming it or its profile is an order for one run,
// whose ID is run.Settings.RunOnce. Later packs repeat that ID, and the guest remembers which runs have ended.

// activateProfiles leaves a service behind a profile active only if the command asks for it, or if it runs in a shared VM.
// A VM starts all its active services, and naming one tool must not start the others of its profile.
func (t *translator) activateProfiles() (err error) {
	profiles := t.project.Profiles
	for _, name := range t.options.Services {
		profiles = slices.Concat(profiles, t.all[name].Profiles)
	}
	if t.project, err = t.project.WithProfiles(profiles); err != nil {
		return err
	}
	asked, err := t.project.WithSelectedServices(t.options.Services)
	if err != nil {
		return err
	}
	t.asked = asked.ServiceNames()
	for _, name := range t.project.ServiceNames() {
		if c := t.project.Services[name]; len(c.Profiles) > 0 && !slices.Contains(t.asked, name) {
			t.project.DisabledServices[name] = c
			delete(t.project.Services, name)
		}
	}
	for _, name := range t.project.ServiceNames() {
		t.enableDependencies(t.project.Services[name])
	}
	for _, name := range t.listRunningMembers() { // as a service with its own VM does, these keep running without their profile
		old := t.stored[run.ServiceInstance(t.out.Name, name)].run
		if old.RunOnce != "" || old.Restart == "always" || len(old.Expose) > 0 { // any other may have ended unrecorded
			t.enableService(name)
		}
	}
	return nil
}

// enableService activates a service and those that it requires, without the rest of their profiles.
func (t *translator) enableService(name string) {
	if c, isDisabled := t.project.DisabledServices[name]; isDisabled {
		t.project.Services[name] = c
		delete(t.project.DisabledServices, name)
		t.enableDependencies(c)
	}
}

func (t *translator) enableDependencies(c types.ServiceConfig) {
	for other, d := range c.DependsOn {
		if d.Required {
			t.enableService(other)
		}
	}
}

// translateRun gives a service behind a profile its order. It follows translateRestart and translateSize.
func (t *translator) translateRun(s *Service) {
	if len(s.config.Profiles) == 0 || s.Restart == "always" {
		return
	}
	s.isAsked, s.settings.RunOnce = slices.Contains(t.asked, s.Name), s.stored.run.RunOnce
	instance := s.Instance
	if s.vm != nil {
		instance = s.vm.Instance
	}
	_, isPresent := t.previous[s.stored.instance]
	switch staysOnItsDisk := isPresent && s.stored.instance == instance; {
	case staysOnItsDisk && (s.settings.RunOnce != "" || !s.isAsked):
	case s.isAsked || !isPresent:
		s.settings.RunOnce = rand.Text()
	default:
		s.Replicas = 0
		t.addFinding(Warning, s.key("profiles"), "it needs another VM, and would run again there, so it stays off; to start it: form up -d %s", s.Name)
	}
}

// HasStoredRun reports whether the service keeps the order of the release that serves. The caller then finds out whether that run has ended.
func (s *Service) HasStoredRun() bool {
	return s.Replicas > 0 && s.settings.RunOnce != "" && s.settings.RunOnce == s.stored.run.RunOnce
}

// RenewRun gives the service's next release a new order, if the command asks for the service.
func (s *Service) RenewRun() {
	if s.isAsked {
		s.settings.RunOnce = rand.Text()
	}
}
