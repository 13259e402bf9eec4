package unitfiles

import _ "embed"

//go:embed repair-packages.sh
var repairScript string

const repairCommand = "/bin/sh /run/systemd/formation/repair-packages"

// updateFiles keep daily updates working when a VM ends during one. They do nothing unless apt's timer is enabled.
var updateFiles = map[string]string{
	"formation/repair-packages":                          repairScript,
	"system/apt-daily-upgrade.timer.d/10-formation.conf": "[Unit]\nWants=formation-repair-packages.service\n",
	"system/formation-repair-packages.service": "[Unit]\nDescription=Finishes an interrupted update\nConditionDirectoryNotEmpty=/var/lib/dpkg/updates\n" +
		"[Service]\nExecStart=" + repairCommand + "\n",
	// systemd stops only the unit's shell script. After SIGTERM, unattended-upgrade finishes its present packages. One
	// that a user has started is in another cgroup, and goes on.
	"system/apt-daily-upgrade.service.d/10-formation.conf": "[Service]\nExecStartPre=-" + repairCommand + "\n" +
		"ExecStopPost=-/bin/sh -c 'file=/run/unattended-upgrades.pid; [ -s $$file ] && grep -qs %n /proc/$$(cat $$file)/cgroup && " +
		"/sbin/start-stop-daemon --stop --quiet --retry TERM/900 --pidfile $$file --name unattended-upgr'\n",
}
