package build

import (
	"regexp"
	"strings"
)

var (
	wantsSecret = regexp.MustCompile(`(?i)\$\{?[A-Z0-9_]*(TOKEN|PASSWORD|PASSWD|SECRET|API_?KEY|CREDENTIAL)`)
	enablesNow  = regexp.MustCompile(`\bsystemctl\b.*--now\b`)
	needsRoot   = regexp.MustCompile(`(?i)(permission denied|operation not permitted|are you root|must be (run as )?root)`)
	authFailed  = regexp.MustCompile(`(?i)(could not read (username|password)|permission denied \(publickey|authentication (failed|required)|\b(401 unauthorized|403 forbidden|E401|E403)\b|invalid credentials|host key verification failed)`)
)

const missingSecret = "RUN needs the secret "

// Hint returns the next step for the user.
func (e *ContextError) Hint() string {
	if rest, ok := strings.CutPrefix(e.Msg, missingSecret); ok {
		id, _, _ := strings.Cut(rest, ",")
		return "pass it from a file with --build-secret id=" + id + ",src=FILE, or from a variable with --build-secret id=" + id + ",env=NAME"
	}
	if strings.HasPrefix(e.Msg, "COPY ") {
		return "paths are relative to the folder that is built, and cannot leave it"
	}
	return "correct the line and build again"
}

// Hint returns the next step for the user.
func (e *StepError) Hint() string {
	if e.Locked {
		return "if the archive has dropped a locked version, --no-cache takes the newest ones and updates the lock"
	}
	if wantsSecret.MatchString(strings.Join(e.Step.Run, " ")) || authFailed.MatchString(e.Tail) {
		return "if the step needs a credential, write RUN --mount=type=secret,id=token,env=TOKEN and build with --build-secret id=token,src=FILE; do not use ENV or COPY for it, as both put it into the pack"
	}
	if enablesNow.MatchString(strings.Join(e.Step.Run, " ")) {
		return "no service runs while a pack is built: write systemctl enable without --now, and it starts with the VM"
	}
	if e.Step.User != "" && needsRoot.MatchString(e.Tail) {
		return "the step runs as " + e.Step.User + ": write USER root above it, and USER " + e.Step.User + " below"
	}
	return "the steps before it are cached: correct it and build again"
}
