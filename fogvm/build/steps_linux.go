package build

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/formthefog/formation/store/formfile"
)

func (b *builder) executeStep(ctx context.Context, s *plannedStep, info StepInfo, key string) (*cachedStep, error) {
	started, oldWarnings := time.Now().Unix(), len(b.warnings)
	dir, err := b.attemptStep(ctx, s, info)
	for s.step.Op != formfile.OpCopy {
		why := s.prepareRetry(err)
		if why == "" {
			break
		}
		b.Reporter.Output(fmt.Appendf(nil, "[%s]\n", why))
		dir, err = b.attemptStep(ctx, s, info)
	}
	if err != nil {
		return nil, err
	}
	upper := filepath.Join(dir, "fs", "upper")
	pack := &packRequest{Uppers: []string{upper}, Clean: s.step.Op != formfile.OpCopy, Install: s.step.Op == formfile.OpInstall, Started: started}
	c, err := b.storeLayer(ctx, dir, b.stackIn(dir), pack)
	if err != nil {
		return nil, b.addPosition(s, info, err)
	}
	c.Text, c.Warnings, c.Borrowed = s.step.Text, slices.Clone(b.warnings[oldWarnings:]), s.borrows
	c.Install, c.Unlockable = s.installed, s.unlockable
	if err := b.ws.commitStep(ctx, dir, key, c); err != nil {
		return nil, fmt.Errorf("cache step %d: %w", info.Index, err)
	}
	return c, nil
}

// attemptStep runs a step once, and returns the stepDir with its result.
func (b *builder) attemptStep(ctx context.Context, s *plannedStep, info StepInfo) (dir string, err error) {
	if b.locks(s) {
		return b.runInstall(ctx, s, info)
	}
	if dir, err = b.ws.stepDir(); err != nil {
		return "", err
	}
	if s.step.Op == formfile.OpCopy {
		return dir, b.copyFiles(ctx, s, info, dir)
	}
	return dir, b.runCommand(ctx, s, info, dir, nil)
}

func (b *builder) copyFiles(ctx context.Context, s *plannedStep, info StepInfo, dir string) (err error) {
	r, wr, err := os.Pipe()
	if err != nil {
		return err
	}
	defer r.Close()
	sent := make(chan error, 1)
	go func() { sent <- errors.Join(b.ctxDir.writeTar(wr, s.set), wr.Close()) }()
	cp := s.step.Copy
	_, err = b.ws.spawn.runHelper(ctx, helperCall{stdin: r, req: request{
		Mode: modeCopy, Stack: b.stackIn(dir), Work: filepath.Join(dir, "fs"),
		Copy: &copyRequest{Dest: cp.Dest, DestIsDir: cp.DestIsDir, Single: s.set.single, Chown: cp.Chown, Chmod: cp.Chmod, Users: s.users},
	}})
	r.Close() // unblock the sender if the helper has failed
	sendErr := <-sent
	switch {
	case err != nil:
		return b.addPosition(s, info, err)
	case sendErr != nil:
		return &ContextError{b.File.Source, s.step.Pos, sendErr.Error()}
	}
	return nil
}

// runCommand executes INSTALL, RUN or the final WORKDIR. in is nil unless the step is locked.
func (b *builder) runCommand(ctx context.Context, s *plannedStep, info StepInfo, dir string, in *installRun) (err error) {
	run := s.newRunRequest()
	run.Start = shellForm(b.File.Entrypoint)
	run.Owner, _, _ = strings.Cut(b.File.User, ":")
	network := s.step.Op == formfile.OpInstall || s.step.Op == formfile.OpRun
	if network {
		if err := b.lendHost(run); err != nil {
			return err
		}
	}
	if run.NoNetwork = network && b.Rebuild != nil; run.NoNetwork {
		network = false
	}
	var stdin *os.File
	if in != nil {
		run.Lock, stdin = &in.request, in.kept
	}
	if stdin != nil { // kept packages are not yet verified, so they must stay out of the shared cache
		if run.AptLists, run.AptDebs, err = makeAptDirs(dir); err != nil {
			return err
		}
	} else if run.Install {
		lists, debs, release, err := b.ws.aptDirs(b.digest)
		if err != nil {
			return fmt.Errorf("package cache: %w", err)
		}
		defer closeWith(release, &err)
		run.AptLists, run.AptDebs = lists, debs
	}
	last := &tailBuffer{}
	out := io.MultiWriter(last, reporterWriter{b.Reporter})
	rep, err := b.runWithMounts(ctx, helperCall{network: network, stdin: stdin, stdout: out, stderr: out, req: request{
		Mode: modeRun, Stack: b.stackIn(dir), Work: filepath.Join(dir, "fs"), Run: run,
	}}, mountsNode(s.step).Mounts(), b.mountInputs)
	b.warnings = append(b.warnings, rep.Warnings...)
	if rep.Lock != nil {
		in.reply = *rep.Lock
	}
	switch {
	case err != nil:
		return b.addPosition(s, info, err)
	case rep.ExitCode != 0:
		e := &StepError{Index: info.Index, Total: info.Total, Step: s.step, Pos: s.step.Pos, File: b.File.Source, ExitCode: rep.ExitCode, Tail: last.String()}
		if len(rep.Missing) > 0 {
			e.Pos = s.step.Words[rep.Missing[0]]
		}
		return e
	}
	return nil
}

// addPosition adds a position to a step's error: the offending word, if the helper reported it.
func (b *builder) addPosition(s *plannedStep, info StepInfo, err error) error {
	var input *inputError
	switch {
	case errors.As(err, &input):
		msg := input.msg
		if input.at == atChown || input.at == atChownGroup {
			msg += b.missingOwnerHint(s.step.Copy.Chown, input.at == atChownGroup, s.step.Pos.Line, "COPY")
		}
		return &ContextError{b.File.Source, s.positionOf(input.at), msg}
	case errors.Is(err, ErrUnsupported), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return err
	}
	return b.atStep(s, fmt.Errorf("step %d of %d: %w", info.Index, info.Total, err))
}

func (b *builder) atStep(s *plannedStep, err error) error {
	return fmt.Errorf("%s:%d:%d: %w", b.File.Source, s.step.Pos.Line, s.step.Pos.Col, err)
}

// positionOf returns the position of a word of the step; see inputError.
func (s *plannedStep) positionOf(at string) formfile.Pos {
	if pos, ok := s.workdirs[at]; ok {
		return pos
	}
	switch {
	case at == atChown || at == atChownGroup:
		return s.step.Copy.ChownPos
	case len(s.step.Words) > 0:
		return s.step.Words[len(s.step.Words)-1]
	}
	return s.step.Pos
}

type reporterWriter struct{ r Reporter }

func (w reporterWriter) Write(p []byte) (int, error) {
	w.r.Output(p)
	return len(p), nil
}

// lendHost adds what a step on the host's network needs: name servers, proxies
// and, for a base without them, CA certificates.
func (b *builder) lendHost(run *runRequest) (err error) {
	if run.Resolv, err = readNameServers(); err != nil {
		return err
	}
	host := hostProxies()
	defer func() { run.Env = mergeEnv(host, run.Env) }()
	if b.base.HasCA {
		return nil
	}
	if run.CACerts, err = os.ReadFile(caBundle); errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return fmt.Errorf("read the host's CA certificates: %w", err)
	}
	for _, k := range caVars {
		host = append(host, k+"="+lentCA)
	}
	return nil
}

func readNameServers() ([]byte, error) {
	text, err := os.ReadFile(resolv)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the host's name servers: %w", err)
	}
	return text, nil
}

func hostProxies() (env []string) {
	for _, k := range proxyVars {
		if v := os.Getenv(k); v != "" {
			env = append(env, k+"="+v)
		}
	}
	return env
}
