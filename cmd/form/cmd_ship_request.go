package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strings"

	"github.com/formthefog/formation/cmd/internal/owner/app/edit"
	"github.com/formthefog/formation/cmd/internal/owner/app/ship"
	"github.com/formthefog/formation/cmd/internal/owner/conn/hosting"
	"github.com/formthefog/formation/cmd/internal/owner/conn/kit"
	"github.com/formthefog/formation/cmd/internal/owner/pack/packer"
	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/cmd/internal/protocol/appinfo"
	"github.com/formthefog/formation/cmd/internal/protocol/text/usererr"
	"github.com/formthefog/formation/crdt/appspec"
)

// readShipRequest validates every flag, before anything is built or dialled.
func (a *app) readShipRequest(o shipOptions) (r ship.Request, err error) {
	r = o.request
	if o.given("replicas") && r.Replicas == 0 {
		return r, usererr.Errorf(api.ExitUsage, "--replicas: 0 is not between 1 and %d", appspec.MaxReplicas)
	}
	if r.LeaveNow && r.On == nil {
		return r, usererr.Errorf(api.ExitUsage, "--leave-now needs --on")
	}
	if err := o.wait.check(); err != nil {
		return r, err
	}
	r.Overrides, r.AllVariables = o.build.Overrides, len(o.secrets.envFiles) > 0
	r.Hold, r.Region = &o.hold, ifGiven(o.given("region"), o.region)
	if r.Env, err = ship.ParseEdits("--env", o.env); err != nil {
		return r, err
	}
	if r.Labels, err = ship.ParseEdits("--label", o.labels); err != nil {
		return r, err
	}
	if r.Domains.Ensure, err = edit.ParseDomains(o.domains); err != nil {
		return r, err
	}
	if o.given("voters") {
		if r.Voters, err = hosting.ParseVoters(o.voters); err != nil {
			return r, err
		}
	}
	if _, _, err := a.readKitSSHKeys(); err != nil {
		return r, err
	}
	if slices.Equal(o.sshKeys, []string{"none"}) {
		r.SSHKeys = []string{}
	} else if r.SSHKeys, err = readAllSSHKeys(o.sshKeys); err != nil {
		return r, err
	}
	if err := r.Check(); err != nil {
		return r, err
	}
	// Read the secrets last, because this may prompt on the terminal.
	if r.Secrets, err = a.readSecrets(o.secrets); err != nil {
		return r, err
	}
	r.EnvFiles, err = describeEnvFiles(o.secrets.envFiles)
	return r, err
}

// buildRequest returns the flags of the build, with the files that it must not pack.
func (o shipOptions) buildRequest() packer.Request {
	o.build.SecretFiles = o.secrets.listFiles()
	return o.build
}

// readKitSSHKeys returns the further keys in the kit's configuration, and those that it had at earlier ships.
func (a *app) readKitSSHKeys() (listed, removed []string, err error) {
	k, err := a.loadKit()
	if err == nil {
		listed, err = readAllSSHKeys(k.SSHKeys)
	}
	if err != nil {
		return nil, nil, err
	}
	file := a.kitDir().ListedSSHKeys()
	text, err := os.ReadFile(file)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, nil, err
	}
	had := strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	if added := appinfo.MissingFrom(listed, had); len(added) > 0 {
		if err := kit.WriteFile(file, []byte(strings.Join(slices.Concat(had, added), "\n"))); err != nil {
			a.p.Note("the kit cannot remember its SSH keys, so removing one needs --ssh-key none: %v", err)
		}
	}
	return listed, appinfo.MissingFrom(had, listed), nil
}

// readAllSSHKeys returns nil only for an empty list, and not for empty files.
func readAllSSHKeys(list []string) (out []string, err error) {
	if len(list) > 0 {
		out = []string{}
	}
	for _, s := range list {
		lines, err := readSSHKeys(s)
		if err != nil {
			return nil, err
		}
		out = append(out, lines...)
	}
	return out, nil
}

// readSSHKeys accepts one public key, or the name of a file of keys.
func readSSHKeys(s string) ([]string, error) {
	if key, err := kit.ParseAuthorizedKey(s); err == nil {
		return []string{key}, nil
	}
	b, err := readSmallFile(s)
	if err != nil {
		if errors.Is(err, fs.ErrNotExist) {
			return nil, usererr.Errorf(api.ExitUsage, "SSH key %q is neither a public key nor a file", s)
		}
		return nil, fmt.Errorf("SSH key: %w", err)
	}
	var out []string
	for l := range strings.SplitSeq(string(b), "\n") {
		if l = strings.TrimSpace(l); l == "" || strings.HasPrefix(l, "#") {
			continue
		}
		if strings.Contains(l, "PRIVATE KEY") {
			return nil, usererr.Errorf(api.ExitUsage, "%s is a private key, and must not leave this machine", s).Hint("use its public key: %s.pub", s)
		}
		key, err := kit.ParseAuthorizedKey(l)
		if err != nil {
			return nil, usererr.Errorf(api.ExitUsage, "%s: %w", s, err)
		}
		out = append(out, key)
	}
	return out, nil
}
