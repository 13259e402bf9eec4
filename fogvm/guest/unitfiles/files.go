// Package unitfiles decides which systemd units a guest gets, and which it can do without. It returns names
// and texts, and neither writes a file nor talks to systemd.
package unitfiles

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/guest/login"
	"github.com/formthefog/formation/fogvm/guestwire"
)

// SuccessorArg is the argument with which systemd starts an agent to replace one that died.
const SuccessorArg = "successor"

// keptGenerators are the systemd generators that packages and /etc/fstab need. The others look for
// hardware that no guest has, and their units may wait for udev.
var keptGenerators = []string{"systemd-sysv-generator", "systemd-fstab-generator"}

// maskedUnits do nothing in a guest, but would slow down each boot.
var maskedUnits = []string{
	"getty@.service", "getty-static.service", "serial-getty@.service", "console-getty.service", "modprobe@.service",
	"proc-sys-fs-binfmt_misc.automount", "proc-sys-fs-binfmt_misc.mount", "systemd-binfmt.service",
	"dev-hugepages.mount", "sys-kernel-debug.mount", "sys-kernel-tracing.mount", "sys-kernel-config.mount", "sys-fs-fuse-connections.mount",
	"systemd-update-utmp.service", "systemd-update-utmp-runlevel.service", "systemd-random-seed.service", "systemd-pstore.service",
	"systemd-remount-fs.service", "systemd-fsck-root.service", "systemd-ask-password-console.path", "systemd-ask-password-wall.path",
	"systemd-firstboot.service", "systemd-machine-id-commit.service",
}

// credentialUnits would each mount a file system for credentials, which no guest has.
var credentialUnits = []string{"systemd-sysctl.service", "systemd-sysusers.service", "systemd-tmpfiles-setup.service", "systemd-tmpfiles-setup-dev.service"}

const (
	// EntrypointUnit lets systemd show, order and stop the application. Its own process is a
	// placeholder that provides the connection to the journal. The agent starts the application in
	// the unit's control group, and applies the usual restart rule.
	EntrypointUnit = "entrypoint.service"
	// watchUnit waits for the first agent's death, and then runs its successors.
	watchUnit = "formation-agent.service"
	// AgentFile contains the channel's mark. The first agent keeps it locked as long as it lives.
	AgentFile = "/run/formation/agent"
	// ShutdownProgram becomes process 1 once systemd has stopped everything. It is a copy of this
	// program in memory. The agent runs from it too, so neither keeps the disk from unmounting.
	ShutdownProgram = "/run/initramfs/shutdown"
)

// Generate returns the files to create below /run/systemd, by name. Empty content means a link
// to /dev/null. The files do not outlive the boot, and a commit does not include them.
func Generate(cfg guestwire.Config, env login.Environment, generators []string) map[string]string {
	files := map[string]string{
		"system.conf.d/10-formation.conf": fmt.Sprintf("[Manager]\nShowStatus=no\nDefaultTimeoutStopSec=%ds\n", cmp.Or(cfg.StopTimeout, 45)),
		"system/" + EntrypointUnit: "[Unit]\nDescription=ENTRYPOINT of the Formfile\n" +
			"[Service]\nType=exec\nExecStart=/bin/sleep infinity\nDelegate=yes\nSyslogIdentifier=entrypoint\n",
		// A commit freezes system.slice but needs the agent, so this unit is outside that slice. A
		// VM whose agent keeps dying is unreachable, so it reboots.
		"system/" + watchUnit: "[Unit]\nDescription=Starts the agent again when it has died\n" +
			"DefaultDependencies=no\nIgnoreOnIsolate=yes\nRefuseManualStop=yes\n" +
			"StartLimitIntervalSec=10min\nStartLimitBurst=5\nStartLimitAction=reboot\n" +
			"[Service]\nExecStart=flock --no-fork " + AgentFile + " " + ShutdownProgram + " " + SuccessorArg + "\n" +
			"Restart=always\nSlice=-.slice\nKillMode=process\nOOMPolicy=continue\nIgnoreSIGPIPE=no\n" +
			"TasksMax=infinity\nStandardOutput=file:/dev/console\n",
		"system/basic.target.d/10-formation.conf": "[Unit]\nWants=" + watchUnit + "\n",
		// Logins are allowed before the services are up, so this unit has no start command. It
		// still blocks logins during shutdown.
		"system/systemd-user-sessions.service": "[Unit]\nDescription=Permit User Sessions\nAfter=remote-fs.target nss-user-lookup.target network.target home.mount\n" +
			"[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=/lib/systemd/systemd-user-sessions stop\n",
	}
	maps.Copy(files, updateFiles)
	if len(cfg.Entrypoint) > 0 {
		files["system/multi-user.target.d/10-formation.conf"] = "[Unit]\nWants=" + EntrypointUnit + "\n"
	}
	for _, unit := range credentialUnits {
		files["system/"+unit+".d/10-formation.conf"] = "[Service]\nLoadCredential=\n"
	}
	for _, unit := range maskedUnits {
		files["system/"+unit] = ""
	}
	if cfg.IsLocked() {
		files["system/ssh.service"], files["system/ssh.socket"] = "", ""
	}
	for _, g := range generators {
		if strings.HasPrefix(g, "systemd-") && !slices.Contains(keptGenerators, g) {
			files["system-generators/"+g] = ""
		}
	}
	for name, vars := range env.Services {
		if name != "entrypoint" && name != cfg.Name {
			files["system/"+name+".service.d/10-formation.conf"] = "[Service]\n" + unitEnvironment(vars)
		}
	}
	return files
}

func unitEnvironment(vars map[string]string) string {
	var b strings.Builder
	quote := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "%", "%%")
	for _, k := range slices.Sorted(maps.Keys(vars)) {
		fmt.Fprintf(&b, "Environment=\"%s=%s\"\n", k, quote.Replace(vars[k]))
	}
	return b.String()
}

// DescribeFailedUnits turns the output of systemctl --failed into a reason, or "".
func DescribeFailedUnits(list string) string {
	var names []string
	for line := range strings.Lines(list) {
		if f := strings.Fields(line); len(f) > 0 {
			names = append(names, f[0])
		}
	}
	switch len(names) {
	case 0:
		return ""
	case 1:
		return names[0] + " failed; in the VM, run: systemctl status " + names[0]
	}
	return strings.Join(names, ", ") + " failed; in the VM, run: systemctl --failed"
}
