package guest

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
)

func (a *agent) sessionCommand(req guestwire.ExecRequest) (process.Command, error) {
	a.mu.Lock()
	cfg, env := a.config, a.environment
	a.mu.Unlock()
	cmd := process.Command{Argv: req.Argv, Dir: "/", Image: cfg.Image != ""}
	maintenance := slices.Contains(req.Env, guestwire.MaintenanceEnv)
	if maintenance && cmd.Image {
		cmd.Argv, cmd.Env = append([]string{filepath.Base(req.Argv[0])}, req.Argv[1:]...), []string{"PATH=" + toolsDir}
		return cmd, nil
	}
	cmd.Launcher = limitsLauncher(cfg.Settings)
	users, err := readAccounts()
	if err != nil {
		return cmd, err
	}
	if cmd.As, err = users.FindSessionUser(cfg, req.User); err != nil {
		return cmd, err
	}
	if !maintenance && users.MayReadSecrets(cfg, cmd.As) {
		cmd.Env = env.ForEntrypoint(cmd.As, cfg, append(a.secrets.EnvVariables(), req.Env...)...)
	} else {
		cmd.Env = env.ForUser(cmd.As, req.Env...)
	}
	dir := cmp.Or(req.Workdir, cmd.As.Home)
	if cmd.Image {
		dir, cmd.Env = cmp.Or(req.Workdir, cfg.Workdir), appendTools(cmd.Env)
	}
	if info, err := os.Stat(dir); err == nil && info.IsDir() {
		cmd.Dir = dir
	} else if req.Workdir != "" {
		return cmd, fmt.Errorf("workdir %s is not a folder in the guest", req.Workdir)
	}
	return withToolboxShell(cmd), nil
}

// OpenSSH sessions get the program's variables, as they were at boot, from files in memory. sshd
// reads sessionsConfig, and a login shell reads the script of its user.
const (
	sessionsDir     = agentHome + "/sessions"
	sessionsConfig  = "sshd.conf"
	sessionsProfile = `[ ! -r "` + sessionsDir + `/${USER-}.sh" ] || . "` + sessionsDir + `/$USER.sh"` + "\n"
)

func writeSessionFiles(dir string, users login.Accounts, cfg guestwire.Config, env login.Environment, secrets []string) error {
	// sshd fails with 256 KiB of configuration, or 1000 variables.
	const maxConfig, maxVariables = 128 << 10, 900
	var config string
	var errs []error
	for _, u := range append([]guestwire.User{{Name: "root"}}, cfg.Users...) {
		acc, err := users.LookupUser(u.Name)
		if err != nil || !users.MayReadSecrets(cfg, acc) {
			continue // a deleted account has no sessions
		}
		block, variables, script := env.ForSession(u.Name, cfg, secrets)
		if len(config)+len(block) <= maxConfig && variables <= maxVariables {
			config += block
		} else {
			errs = append(errs, fmt.Errorf("the environment is too large for sshd: user %s gets it in login shells only", u.Name))
		}
		path := filepath.Join(dir, u.Name+".sh")
		errs = append(errs, replaceFile(path, script, 0o400), os.Chown(path, acc.UID, acc.GID))
	}
	return errors.Join(append(errs, replaceFile(filepath.Join(dir, sessionsConfig), config, 0o600))...)
}
