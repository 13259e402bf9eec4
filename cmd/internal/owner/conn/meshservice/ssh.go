package meshservice

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"regexp"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/conn/meshjoin"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/whole"
)

// Login names the user of this machine whose ssh should offer the kit's key to the instances.
type Login struct {
	User string
	Key  string // an absolute path
}

// A mistake in ssh's settings would stop every ssh on the machine, so unusual text stays out.
var (
	plainUser = regexp.MustCompile(`^[\pL\pN_][\pL\pN_.@-]*$`)
	plainPath = regexp.MustCompile(`^/[\pL\pN _./@+-]*$`)
)

// IsUsable reports whether ssh's settings can name the user and the key.
func (l Login) IsUsable() bool { return plainUser.MatchString(l.User) && plainPath.MatchString(l.Key) }

func sshText(zone string, l Login) string {
	text := fmt.Sprintf(`# Written by form net join --permanent. form net leave removes it.
Host *.%s
  GlobalKnownHostsFile /etc/ssh/ssh_known_hosts /etc/ssh/ssh_known_hosts2 %s
`, zone, meshjoin.KnownHosts)
	if !l.IsUsable() {
		return text
	}
	text += fmt.Sprintf("Match host *.%s localuser %s\n  IdentityFile \"%s\"\n  # Naming one key turns off ssh's defaults.\n", zone, l.User, l.Key)
	for _, kind := range []string{"rsa", "ecdsa", "ecdsa_sk", "ed25519", "ed25519_sk"} {
		text += "  IdentityFile ~/.ssh/id_" + kind + "\n"
	}
	return text
}

func (m Machine) configureSSH(s Service, l Login) error {
	if s.NoDNS {
		if err := os.Remove(m.sshFile(s)); !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		return nil
	}
	if err := m.makeDir(m.Root + sshDir); err != nil { // ssh may be installed later
		return err
	}
	return whole.Write(m.sshFile(s), []byte(sshText(s.Zone, l)), 0o644)
}

// CheckSSH asks ssh whether it uses the service's settings. rejoin is the command that writes them.
func (m Machine) CheckSSH(ctx context.Context, s Service, rejoin string) api.Check {
	c := api.Check{Name: "mesh-ssh", State: "warn"}
	out, err := exec.CommandContext(ctx, "ssh", "-G", "-o", "CanonicalizeHostname=no", "instance."+s.Zone).Output()
	text, missing := os.ReadFile(m.sshFile(s))
	switch {
	case errors.Is(err, exec.ErrNotFound):
		c.Detail, c.Fix = "ssh is not installed", "apt install openssh-client"
	case missing != nil:
		c.Detail, c.Fix = missing.Error(), rejoin
	case err != nil:
		c.Detail, c.Fix = "ssh rejects its settings", "see why: ssh -G instance."+s.Zone
	case !strings.Contains(string(out), meshjoin.KnownHosts):
		c.Detail = "ssh does not use " + m.sshFile(s) + ", which gives it the keys for your instances"
		c.Fix = "make this the first line of /etc/ssh/ssh_config: Include " + sshDir + "/*.conf"
	case !strings.Contains(string(text), "IdentityFile"):
		c.Detail = "ssh does not offer the kit's key, because the kit has none, or its path or its user's name has unusual characters"
		c.Fix = "name a key that your instances accept with ssh -i, or use form ssh"
	default:
		c.State, c.Detail = "ok", "ssh has the kit's key and the host keys for *."+s.Zone
	}
	return c
}
