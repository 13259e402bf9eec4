package meshservice

import (
	"fmt"
	"os"

	"github.com/formthefog/formation/internal/owner/meshjoin"
	"github.com/formthefog/formation/internal/protocol/api"
)

// Check tells whether a service runs, and will run after a reboot. status is nil if its interface is
// down. rejoin is the command that installs the service again.
func (m Machine) Check(s Service, status *meshjoin.Status, rejoin string) api.Check {
	c := api.Check{Name: "mesh-service", State: "fail", Fix: rejoin}
	program, err := HashProgram()
	_, notEnabled := os.Stat(m.bootLink(s)) // systemctl would need D-Bus, or root
	switch {
	case !m.HasSystemd():
		c.Detail, c.Fix = s.Unit()+" is installed, but systemd does not run", "form net join --detach"
	case status == nil:
		c.Detail = fmt.Sprintf("%s does not run, so %s is down", s.Unit(), s.Interface)
		c.Fix = fmt.Sprintf("see why with sudo journalctl -u %s, and start it with: %s", s.Unit(), rejoin)
	case notEnabled != nil:
		c.Detail = fmt.Sprintf("%s is not enabled, so %s will not return after a reboot", s.Unit(), s.Interface)
	case status.Program == "":
		c.State, c.Detail = "warn", fmt.Sprintf("%s was started by hand, and not by %s", s.Interface, s.Unit())
	case err == nil && status.Program != program:
		c.State, c.Detail = "warn", s.Unit()+" runs another version of form than this one"
	default:
		c.State, c.Detail, c.Fix = "ok", fmt.Sprintf("%s brings %s back after a reboot", s.Unit(), s.Interface), ""
	}
	return c
}
