package compose

import (
	"slices"
	"time"

	"github.com/formthefog/formation/store/run"
)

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
