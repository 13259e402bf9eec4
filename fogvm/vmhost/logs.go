package vmhost

import (
	"cmp"
	"context"
	"io"
	"iter"
	"path/filepath"
	"slices"
	"time"

	"github.com/formthefog/formation/fogvm/guestwire/vmlog"
	"github.com/formthefog/formation/fogvm/vmhost/internal/rundir"
	"github.com/formthefog/formation/fogvm/vmhost/vmspec"
	"github.com/formthefog/formation/internal/durable"
	"github.com/formthefog/formation/internal/wakeup"
)

// keptLogsDir, in a Manager's Dir, has the logs of run directories that are gone.
const keptLogsDir = ".logs"

// LogLine is one line of output. Its Time is zero if a stored log has the line without one.
type LogLine = vmlog.Line

// LogLines returns the output of the entrypoint, or of the console, from the host's files. The
// entrypoint's output includes that of earlier VMs with this ID, in order of time. An error in
// reading is the last element. With o.Follow, the lines end when ctx does, or when the VM has left
// this host.
func (m *Manager) LogLines(ctx context.Context, id string, o LogOptions) (iter.Seq2[LogLine, error], error) {
	if _, err := m.findWorker(id); err != nil {
		return nil, err
	}
	q := vmlog.Query{Since: o.Since, Tail: o.Tail, Pack: o.Pack, Files: func() ([]vmlog.File, error) { return m.listLogFiles(id) }}
	if o.Console {
		q.Files = func() ([]vmlog.File, error) {
			return vmlog.FilesAt(filepath.Join(m.cfg.Dir, id, rundir.ConsoleLog), 0), nil
		}
	}
	if o.Follow {
		q.Follow = func() bool { return m.hasWorker(id) }
	}
	return vmlog.Read(ctx, q), nil
}

// LeftLogs returns, by ID, the entrypoint's output of the VMs that have left this host. It ignores
// o.Console and o.Follow. The host keeps such output for AsideRetention.
func (m *Manager) LeftLogs(ctx context.Context, o LogOptions) (map[string]iter.Seq2[LogLine, error], error) {
	ids, err := m.keptLogs.Replicas()
	logs := map[string]iter.Seq2[LogLine, error]{}
	for _, id := range slices.DeleteFunc(ids, m.hasWorker) {
		logs[id] = vmlog.Read(ctx, vmlog.Query{Since: o.Since, Tail: o.Tail, Pack: o.Pack, Files: func() ([]vmlog.File, error) { return m.keptLogs.Files(id) }})
	}
	return logs, err
}

// Logs is LogLines as plain text, without times. The caller closes the reader.
func (m *Manager) Logs(ctx context.Context, id string, o LogOptions) (io.ReadCloser, error) {
	reading, cancel := context.WithCancel(ctx)
	lines, err := m.LogLines(reading, id, o)
	if err != nil {
		cancel()
		return nil, err
	}
	r, w := io.Pipe()
	if o.Follow {
		context.AfterFunc(reading, func() { w.Close() })
	}
	go func() {
		defer w.Close()
		for l, err := range lines {
			if err == nil {
				_, err = io.WriteString(w, l.Text+"\n")
			}
			if err != nil {
				w.CloseWithError(err)
				return
			}
		}
	}()
	return logReader{r, cancel}, nil
}

type logReader struct {
	*io.PipeReader
	cancel context.CancelFunc
}

func (l logReader) Close() error {
	l.cancel()
	return l.PipeReader.Close()
}

func (m *Manager) hasWorker(id string) bool {
	_, err := m.findWorker(id)
	return err == nil
}

// listLogFiles lists the logs of a replica: of a release that starts beside its VM, of that VM, and
// of its earlier VMs.
func (m *Manager) listLogFiles(id string) ([]vmlog.File, error) {
	dir := filepath.Join(m.cfg.Dir, id)
	next, _ := logFilesIn(NextID(dir))
	current, _ := logFilesIn(dir)
	kept, err := m.keptLogs.Files(id)
	return slices.Concat(next, current, kept), err
}

func logFilesIn(runDir string) (files []vmlog.File, owner string) {
	var spec vmspec.Spec
	_ = durable.ReadJSON(filepath.Join(runDir, rundir.SpecFile), &spec) // a log is readable without a definition
	return vmlog.FilesAt(filepath.Join(runDir, rundir.AppLog), rundir.LogStartOf(spec.VM)), spec.VM.OwnerKey
}

// keepLogs takes the entrypoint's output out of the run directory of a stopped VM. Call it before
// that directory is set aside or deleted; it may be repeated. It only logs a failure, so that a full
// disk can still be freed.
func (m *Manager) keepLogs(id, runDir string) {
	files, owner := logFilesIn(runDir)
	want, _, _ := m.desiredVM(id)
	owner = cmp.Or(owner, want.OwnerKey)
	var err error
	if m.isDiscarded(id, owner) {
		err = m.keptLogs.Remove(id)
	} else {
		err = m.keptLogs.Keep(id, owner, files)
	}
	if err != nil {
		m.log.Warn("cannot keep the log of an earlier VM", "instance", id, "err", err)
	}
}

// tidyLogs deletes the kept logs of deleted instances, and of replicas that have left long ago.
func (m *Manager) tidyLogs(ctx context.Context) {
	tick := time.NewTicker(time.Hour)
	defer tick.Stop()
	for wakeup.WaitEither(ctx, tick.C, m.deletions) {
		err := m.keptLogs.Tidy(func(id, owner string, changed time.Time) bool {
			return m.isDiscarded(id, owner) || !m.hasWorker(id) && time.Since(changed) > AsideRetention
		})
		if err != nil {
			m.log.Warn("cannot clean up old logs", "err", err)
		}
	}
}
