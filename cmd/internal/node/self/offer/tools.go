package offer

import (
	"os/exec"
	"runtime"

	"github.com/formthefog/formation/cmd/internal/protocol/api"
	"github.com/formthefog/formation/internal/tools"
)

// QEMU is the program that runs VMs.
var QEMU = tools.QEMU(runtime.GOARCH)

// vmTools are the programs without which no VM starts.
var vmTools = []tools.Tool{
	QEMU,
	{Name: "mkfs.ext4", Package: "e2fsprogs", Use: "formats the disks of VMs"},
}

// ToolChecks reports whether the programs that VMs need are installed.
func ToolChecks() (out []api.Check) {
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

// WhyNoVMs returns why this host cannot start real VMs, or "" if it can.
func WhyNoVMs() string {
	if QEMU.Name == "" {
		return "VMs run only on amd64 and arm64, and its processor is " + runtime.GOARCH
	}
	if missing := tools.Missing(vmTools); len(missing) > 0 {
		detail, fix := tools.DescribeMissing(missing)
		return detail + "; " + fix + ", and restart formd"
	}
	return ""
}
