package vmhost

import (
	"github.com/formthefog/formation/fogvm/vmhost/internal/disks"
)

// Files of a run directory.
const (
	specFile   = disks.DefinitionFile // vmspec.Spec: what to run; written by the Manager
	stateFile  = disks.StateFile      // savedState: written by the keeper
	diskFile   = disks.DiskFile
	lockFile   = "shim.lock" // locked by the live keeper and shim
	shimOutput = "shim.out"
	shimLog    = "shim.log"
	consoleLog = "console.log"
	appLog     = "app.log"
	cacheDir   = ".cache"
)
