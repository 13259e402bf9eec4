package main

import (
	"os/exec"

	"github.com/formthefog/formation/internal/protocol/api"
	"github.com/formthefog/formation/internal/tools"
)

// vmTools are the programs without which no VM starts.
var vmTools = []tools.Tool{
	{Name: "qemu-system-x86_64", Package: "qemu-system-x86", Use: "runs VMs"},
	{Name: "mkfs.ext4", Package: "e2fsprogs", Use: "formats the disks of VMs"},
}

// toolChecks reports whether the programs that VMs need are installed.
func toolChecks() (out []api.Check) {
	for i, name := range []string{"qemu", "mkfs.ext4"} {
		tool := vmTools[i]
		path, err := exec.LookPath(tool.Name)
		c := api.Check{Name: name, State: "ok", Detail: path}
		if err != nil {
			detail, fix := tools.DescribeMissing([]tools.Tool{tool})
			c.State, c.Detail, c.Fix = "fail", detail+": this node cannot run VMs", fix+", and restart formd"
		}
		out = append(out, c)
	}
	return out
}

// findGuestBinary looks for form-guest beside formd, and then in the PATH.
func findGuestBinary() (string, error) {
	const name = "form-guest"
	path, err := tools.FindBesideSelf(name)
	if err != nil {
		return "", api.Problemf(api.ExitFailed, "%s is neither next to formd nor on PATH", name).
			WithHint("install it next to formd (make build puts both in bin/)")
	}
	return path, nil
}
