package guest

import (
	"fmt"
	"maps"
	"slices"
	"strings"
)

// InitVariable is a word on the kernel's command line. The kernel gives it to process 1
// as an environment variable, whose value InitSystemd makes systemd process 1.
const InitVariable = "FORMATION_INIT"

// Beside is the name that the agent runs under beside systemd. The @ has systemd leave
// it alone until the machine is down, so that the host hears of the guest to the end.
const Beside = "@form-guest"

// Successor is the argument with which systemd starts an agent in the place of one that died.
const Successor = "successor"

// unmasked are systemd's own generators that packages and /etc/fstab need. The others
// look for hardware that no guest has, and what they find may wait for udev.
var unmasked = []string{"systemd-sysv-generator", "systemd-fstab-generator"}

// idle are units that do nothing in a guest but take time at each boot.
var idle = []string{
	"getty@.service", "getty-static.service", "serial-getty@.service", "console-getty.service", "modprobe@.service",
	"proc-sys-fs-binfmt_misc.automount", "proc-sys-fs-binfmt_misc.mount", "systemd-binfmt.service",
	"dev-hugepages.mount", "sys-kernel-debug.mount", "sys-kernel-tracing.mount", "sys-kernel-config.mount", "sys-fs-fuse-connections.mount",
	"systemd-update-utmp.service", "systemd-update-utmp-runlevel.service", "systemd-random-seed.service", "systemd-pstore.service",
	"systemd-remount-fs.service", "systemd-fsck-root.service", "systemd-ask-password-console.path", "systemd-ask-password-wall.path",
	"systemd-firstboot.service", "systemd-machine-id-commit.service",
}

// credulous are units that get a file system of their own for credentials, which no guest
// has.
var credulous = []string{"systemd-sysctl.service", "systemd-sysusers.service", "systemd-tmpfiles-setup.service", "systemd-tmpfiles-setup-dev.service"}

const (
	// entrypointUnit is where the application is shown, ordered and stopped. Its own
	// process only keeps the place, and the way into the journal: the agent starts the
	// application into its control group, by the restart rules of every guest.
	entrypointUnit = "entrypoint.service"
	// watchUnit waits for the first agent's death, and then runs its successors.
	watchUnit = "formation-agent.service"
	// agentFile has the channel's mark. The first agent keeps it locked as long as it lives.
	agentFile = "/run/formation/agent"
	// lastProgram is what systemd makes process 1 when it has stopped everything. It
	// is a copy of this program, which the agent runs from too: nothing of it is on
	// the disk that has to be unmounted.
	lastProgram = "/run/initramfs/shutdown"
)

// systemdFiles are the files that systemd finds below /run/systemd when it starts, by
// name; an empty one is a link to /dev/null. Nothing of it outlives the boot, or gets
// into a commit.
func systemdFiles(cfg Config, env environment, generators []string) map[string]string {
	files := map[string]string{
		"system.conf.d/10-formation.conf": "[Manager]\nShowStatus=no\nDefaultTimeoutStopSec=45s\n",
		// The agent keeps its state there until the machine is down.
		"system/run-formation-disk.mount.d/10-formation.conf": "[Unit]\nDefaultDependencies=no\n",
		"system/" + entrypointUnit: "[Unit]\nDescription=ENTRYPOINT of the Formfile\n" +
			"[Service]\nType=exec\nExecStart=/bin/sleep infinity\nDelegate=yes\nSyslogIdentifier=entrypoint\n",
		// A commit freezes system.slice, and needs the agent meanwhile. Nobody can reach a
		// machine whose agent keeps dying, so that machine starts again.
		"system/" + watchUnit: "[Unit]\nDescription=Starts the agent again when it has died\n" +
			"DefaultDependencies=no\nIgnoreOnIsolate=yes\nRefuseManualStop=yes\n" +
			"StartLimitIntervalSec=10min\nStartLimitBurst=5\nStartLimitAction=reboot\n" +
			"[Service]\nExecStart=flock --no-fork " + agentFile + " " + lastProgram + " " + Successor + "\n" +
			"Restart=always\nSlice=-.slice\nKillMode=process\nOOMPolicy=continue\nIgnoreSIGPIPE=no\n" +
			"TasksMax=infinity\nStandardOutput=file:/dev/console\n",
		"system/basic.target.d/10-formation.conf": "[Unit]\nWants=" + watchUnit + "\n",
		// Nobody is kept from logging in before the services are up, so nobody has to be let
		// in then. The end of the machine still keeps people out.
		"system/systemd-user-sessions.service": "[Unit]\nDescription=Permit User Sessions\nAfter=remote-fs.target nss-user-lookup.target network.target home.mount\n" +
			"[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStop=/lib/systemd/systemd-user-sessions stop\n",
	}
	if len(cfg.Entrypoint) > 0 {
		files["system/multi-user.target.d/10-formation.conf"] = "[Unit]\nWants=" + entrypointUnit + "\n"
	}
	for _, unit := range credulous {
		files["system/"+unit+".d/10-formation.conf"] = "[Service]\nLoadCredential=\n"
	}
	for _, unit := range idle {
		files["system/"+unit] = ""
	}
	for _, g := range generators {
		if strings.HasPrefix(g, "systemd-") && !slices.Contains(unmasked, g) {
			files["system-generators/"+g] = ""
		}
	}
	for name, vars := range env.services {
		if name != "entrypoint" && name != cfg.Name {
			files["system/"+name+".service.d/10-formation.conf"] = "[Service]\n" + unitEnvironment(vars)
		}
	}
	return files
}

// unitEnvironment is variables as a unit sets them.
func unitEnvironment(vars map[string]string) string {
	var b strings.Builder
	quote := strings.NewReplacer(`\`, `\\`, `"`, `\"`, "\n", `\n`, "%", "%%")
	for _, k := range slices.Sorted(maps.Keys(vars)) {
		fmt.Fprintf(&b, "Environment=\"%s=%s\"\n", k, quote.Replace(vars[k]))
	}
	return b.String()
}

// failedUnits is a list of systemctl as a reason for people; "" for none.
func failedUnits(list string) string {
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
		return names[0] + " failed in the machine (there: systemctl status " + names[0] + ")"
	}
	return strings.Join(names, ", ") + " failed in the machine (there: systemctl status NAME)"
}
