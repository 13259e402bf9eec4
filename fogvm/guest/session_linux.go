package guest

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
)

func (a *agent) sessionCommand(req ExecRequest) (command, error) {
	a.mu.Lock()
	cfg, env := a.config, a.environment
	a.mu.Unlock()
	cmd := command{argv: req.Argv, dir: "/", image: cfg.Image != ""}
	maintenance := slices.Contains(req.Env, MaintenanceEnv)
	if maintenance && cmd.image {
		cmd.argv, cmd.env = append([]string{filepath.Base(req.Argv[0])}, req.Argv[1:]...), []string{"PATH=" + toolsDir}
		return cmd, nil
	}
	users, err := readAccounts()
	if err != nil {
		return cmd, err
	}
	if cmd.as, err = users.findSessionUser(cfg, req.User); err != nil {
		return cmd, err
	}
	if !maintenance && users.mayReadSecrets(cfg, cmd.as) {
		cmd.env = env.forEntrypoint(cmd.as, cfg, append(a.secrets.envVariables(), req.Env...)...)
	} else {
		cmd.env = env.forUser(cmd.as, req.Env...)
	}
	dir := cmp.Or(req.Workdir, cmd.as.Home)
	if cmd.image {
		dir, cmd.env = cmp.Or(req.Workdir, cfg.Workdir), appendTools(cmd.env)
	}
	if info, err := os.Stat(dir); err == nil && info.IsDir() {
		cmd.dir = dir
	} else if req.Workdir != "" {
		return cmd, fmt.Errorf("workdir %s is not a folder in the guest", req.Workdir)
	}
	return withToolboxShell(cmd), nil
}

// findSessionUser resolves the user of an exec request. In an image, name may have any form that
// USER accepts, and defaults to the program's user.
func (a accounts) findSessionUser(cfg Config, name string) (account, error) {
	if cfg.Image == "" {
		return a.lookupUser(cmp.Or(name, "root"))
	}
	cfg.User = cmp.Or(name, cfg.User)
	return a.entrypointAccount(cfg)
}

// mayReadSecrets reports whether sessions of an account get the program's environment. These do:
//   - root, logins with sudo, and the program's user, who can all read SecretsDir;
//   - the image's own accounts, because its entrypoint passes the variables on to them.
func (a accounts) mayReadSecrets(cfg Config, acc account) bool {
	if program, err := a.entrypointAccount(cfg); acc.UID == 0 || err == nil && program.UID == acc.UID {
		return true
	}
	if i := slices.IndexFunc(cfg.Users, func(u User) bool { return u.Name == acc.Name }); i >= 0 {
		return cfg.Users[i].Sudo
	}
	return cfg.Image != ""
}

// OpenSSH sessions get the program's variables, as they were at boot, from files in memory. sshd
// reads sessionsConfig, and a login shell reads the script of its user.
const (
	sessionsDir     = agentHome + "/sessions"
	sessionsConfig  = "sshd.conf"
	sessionsProfile = `[ ! -r "` + sessionsDir + `/${USER-}.sh" ] || . "` + sessionsDir + `/$USER.sh"` + "\n"
)

func writeSessionFiles(dir string, users accounts, cfg Config, env environment, secrets []string) error {
	// sshd fails with 256 KiB of configuration, or 1000 variables.
	const maxConfig, maxVariables = 128 << 10, 900
	var config string
	var errs []error
	for _, u := range append([]User{{Name: "root"}}, cfg.Users...) {
		acc, err := users.lookupUser(u.Name)
		if err != nil || !users.mayReadSecrets(cfg, acc) {
			continue // a deleted account has no sessions
		}
		all, script := map[string]string{}, ""
		maps.Copy(all, env.system)
		maps.Copy(all, env.users[u.Name])
		for _, kv := range append(env.programVariables(cfg), secrets...) {
			if k, v, _ := strings.Cut(kv, "="); validEnvKey.MatchString(k) {
				all[k] = v
				script += "export " + k + "=" + shellQuote(v) + "\n"
			}
		}
		if block := "Match User " + u.Name + "\n" + setEnv(all); len(config)+len(block) <= maxConfig && len(all) <= maxVariables {
			config += block
		} else {
			errs = append(errs, fmt.Errorf("the environment is too large for sshd: user %s gets it in login shells only", u.Name))
		}
		path := filepath.Join(dir, u.Name+".sh")
		errs = append(errs, replaceFile(path, script, 0o400), os.Chown(path, acc.UID, acc.GID))
	}
	return errors.Join(append(errs, replaceFile(filepath.Join(dir, sessionsConfig), config, 0o600))...)
}
