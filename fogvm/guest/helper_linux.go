package guest

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"syscall"

	"github.com/formthefog/formation/fogvm/guest/internal/sshd"
	"github.com/formthefog/formation/fogvm/guest/internal/toolbox"
)

// Names under which the agent starts its own binary in the guest of an image.
const (
	sshHelper    = "form-sshd"
	sftpHelper   = "form-sftp"
	initHelper   = "form-init"
	limitsHelper = "form-limits"
)

// RunHelper is the main function of form-guest when it is started under the name of a tool or of
// one of the agent's helpers. It returns only under other names.
func RunHelper() {
	var err error
	name := filepath.Base(os.Args[0])
	switch {
	case name == sshHelper:
		err = serveInheritedSSH()
	case name == sftpHelper:
		err = sshd.ServeSFTP(os.Stdin, os.Stdout)
	case name == serviceHelper:
		err = runMemberAgent(os.Args[1:])
	case name == initHelper:
		err = becomeFirstProcess(os.Args[1:])
	case name == limitsHelper:
		err = execWithLimits(os.Args[1:])
	case slices.Contains(toolbox.Names(), name):
		var argv []string
		if argv, err = toolbox.Command(toolboxRoot, name, os.Args[1:]); err == nil {
			err = syscall.Exec(argv[0], argv, toolbox.Environ(toolboxRoot, os.Environ()))
		}
	default:
		return
	}
	if err != nil {
		fmt.Fprintf(os.Stderr, "%s: %v\n", name, err)
		os.Exit(127)
	}
	os.Exit(0)
}
