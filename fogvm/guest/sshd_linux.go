package guest

import (
	"bytes"
	"errors"
	"os"
	"time"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guest/process"
	"github.com/formthefog/formation/fogvm/guestwire"
)

var errNoSSHD = errors.New("the root filesystem has no /usr/sbin/sshd")

// startSSH installs the host key, and keeps sshd running.
func (a *agent) startSSH(cfg guestwire.Config, env login.Environment) error {
	if cfg.IsLocked() {
		return nil
	}
	if cfg.Image != "" {
		return a.startImageSSH(cfg)
	}
	const sshd = "/usr/sbin/sshd"
	if _, err := os.Stat(sshd); err != nil {
		return errNoSSHD
	}
	public, err := installHostKey(cfg.SSHHostKeySeed)
	if err != nil {
		return err
	}
	users, err := readAccounts()
	if err == nil {
		err = writeSessionFiles(sessionsDir, users, cfg, env, a.secrets.EnvVariables())
	}
	if err != nil {
		a.log.Warn("SSH sessions lack the program's variables", "err", err)
	}
	const include = "Include " + sessionsDir + "/" + sessionsConfig + "\n"
	if err := writeFile("/etc/ssh/sshd_config.d/00-formation.conf", include+login.SSHDConfig(cfg, env), 0o644); err != nil {
		return err
	}
	a.mu.Lock()
	a.hostKey = public
	a.mu.Unlock()
	if a.systemd != nil {
		return nil // systemd starts it
	}
	if err := os.MkdirAll("/run/sshd", 0o755); err != nil {
		return err
	}
	log, err := openLog(cfg, "sshd.log")
	if err != nil {
		return err
	}
	root := login.Account{Name: "root", Home: "/root", Shell: "/bin/sh"}
	daemon := &supervisor{
		procs: a.procs, restartRule: guestwire.RestartAlways, out: log,
		cmd: process.Command{Argv: []string{sshd, "-D", "-e"}, Env: []string{"PATH=" + login.DefaultPath}, Dir: "/", As: root},
		report: func(e appEvent) {
			if !e.running {
				a.log.Warn("sshd", "reason", e.reason)
			}
		},
	}
	a.sshd.Store(daemon)
	a.workers.Go(func() { daemon.run(a.appCtx, func() time.Duration { return time.Second }) })
	return nil
}

// installHostKey puts the slot's key on the disk, in place of any other. Without one, it keeps the
// disk's key, or generates a key.
func installHostKey(seed guestwire.HostKeySeed) (public string, err error) {
	if file, err := os.ReadFile(guestwire.HostKeyPath); err == nil {
		if has, err := guestwire.ParseHostKey(file); err == nil && (seed.Public() == "" || bytes.Equal(has, seed)) {
			return has.Public(), nil
		}
	}
	if seed.Public() == "" {
		seed = guestwire.NewHostKeySeed()
	}
	file, err := seed.EncodeFile()
	if err != nil {
		return "", err
	}
	if err := writeFile(guestwire.HostKeyPath, string(file), 0o600); err != nil {
		return "", err
	}
	// The key will be published, so it must survive a crash of the host.
	return seed.Public(), syncFolder(guestwire.DiskHome)
}
