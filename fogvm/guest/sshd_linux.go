package guest

import (
	"errors"
	"os"
	"time"
)

var errNoSSHD = errors.New("the root filesystem has no /usr/sbin/sshd")

// startSSH creates the host key at the first boot, and keeps sshd running.
func (a *agent) startSSH(cfg Config, env environment) error {
	if cfg.Image != "" {
		return a.startImageSSH(cfg)
	}
	const sshd = "/usr/sbin/sshd"
	if _, err := os.Stat(sshd); err != nil {
		return errNoSSHD
	}
	public, err := loadOrCreateHostKey()
	if err != nil {
		return err
	}
	users, err := readAccounts()
	if err == nil {
		err = writeSessionFiles(sessionsDir, users, cfg, env, a.secrets.envVariables())
	}
	if err != nil {
		a.log.Warn("SSH sessions lack the program's variables", "err", err)
	}
	const include = "Include " + sessionsDir + "/" + sessionsConfig + "\n"
	if err := writeFile("/etc/ssh/sshd_config.d/00-formation.conf", include+sshdConfig(cfg, env), 0o644); err != nil {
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
	root := account{Name: "root", Home: "/root", Shell: "/bin/sh"}
	daemon := &supervisor{
		procs: a.procs, policy: RestartAlways, out: log, tail: newOutputBuffer(tailBytes),
		cmd: command{argv: []string{sshd, "-D", "-e"}, env: []string{"PATH=" + defaultPath}, dir: "/", as: root},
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

func loadOrCreateHostKey() (public string, err error) {
	private, err := os.ReadFile(hostKeyPath)
	if err == nil {
		if public, err = publicHostKey(private); err == nil {
			return public, nil
		}
	}
	private, public, err = newHostKey()
	if err != nil {
		return "", err
	}
	if err := writeFile(hostKeyPath, string(private), 0o600); err != nil {
		return "", err
	}
	// The key will be published, so it must survive a crash of the host.
	return public, syncFolder(diskHome)
}
