package base

import (
	"bytes"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"reflect"

	"github.com/u-root/u-root/pkg/cpio"

	"github.com/formthefog/formation/fogvm/confidential/ovmf"
	"github.com/formthefog/formation/store/rootnode"
)

// ErrUntrue means that a confidential base says something false about its images.
var ErrUntrue = errors.New("the base misdescribes its runtime")

// maxBootImage limits the firmware, the kernel and the initramfs, which are read into memory.
const maxBootImage = 256 << 20

// OwnCommandLine returns the kernel's command line that this version gives a confidential base.
func OwnCommandLine() string { return confidentialCommandLine }

// CheckRuntime compares all that a confidential base contributes to a measurement, and the hash of its agent,
// with its images. It cannot tell whether firmware, kernel and modules are Debian's.
func CheckRuntime(s Source, b *rootnode.Base) error {
	var images [3][]byte
	for i, e := range []rootnode.Entry{b.Firmware, b.Kernel, b.Initrd} {
		if e.Size > maxBootImage {
			return fmt.Errorf("%w: its %s has more than %d MiB", ErrUntrue, e.Kind, maxBootImage>>20)
		}
		file, err := s.Path(e)
		if err == nil {
			images[i], err = os.ReadFile(file)
		}
		if err != nil {
			return err
		}
		if sum := sha256.Sum256(images[i]); !bytes.Equal(sum[:], e.SHA256) {
			return fmt.Errorf("%w: its %s has another hash", ErrUntrue, e.Kind)
		}
	}
	if firmware, err := summarizeFirmware(images[0]); err != nil {
		return fmt.Errorf("%w: %w", ErrUntrue, err)
	} else if !reflect.DeepEqual(firmware, b.Runtime.Firmware) {
		return fmt.Errorf("%w: another firmware is measured than the one that it contains", ErrUntrue)
	}
	if err := ovmf.Check(images[0]); err != nil {
		return fmt.Errorf("%w: a host could boot what is not measured: %w", ErrUntrue, err)
	}
	agent, ok := findAgent(images[2])
	if sum := sha256.Sum256(agent); !ok || !bytes.Equal(sum[:], b.Runtime.Agent) {
		return fmt.Errorf("%w: its initramfs is not the named agent with kernel modules", ErrUntrue)
	}
	return nil
}

func agentRecords(agent []byte) []cpio.Record {
	return []cpio.Record{
		cpio.Directory("dev", 0o755), cpio.Directory("proc", 0o755), cpio.Directory("sys", 0o755),
		cpio.CharDev("dev/console", 0o600, 5, 1), cpio.CharDev("dev/null", 0o666, 1, 3),
		cpio.StaticFile("init", string(agent), 0o755),
	}
}

// findAgent returns /init of an initramfs. The kernel lets a later entry replace an earlier one, and reads
// archives that the library does not. So findAgent writes the initramfs again, and demands the same bytes.
func findAgent(initramfs []byte) (agent []byte, ok bool) {
	for _, file := range listFiles(initramfs) {
		if file.name == "init" {
			agent = file.data
		}
	}
	var first, second bytes.Buffer
	if encodeCPIO(&first, agentRecords(agent)) != nil {
		return nil, false
	}
	rest, ok := bytes.CutPrefix(initramfs, first.Bytes())
	records := []cpio.Record{cpio.Directory("lib", 0o755), cpio.Directory("lib/modules", 0o755)}
	for _, file := range listFiles(rest) {
		if path.Dir(file.name) == "lib/modules" {
			records = append(records, cpio.StaticFile(file.name, string(file.data), 0o644))
		}
	}
	return agent, ok && encodeCPIO(&second, records) == nil && bytes.Equal(rest, second.Bytes())
}

type archivedFile struct {
	name string
	data []byte
}

// listFiles returns the regular files of the first archive in data, up to any damage.
func listFiles(data []byte) (files []archivedFile) {
	r := cpio.Newc.Reader(bytes.NewReader(data))
	for {
		record, err := r.ReadRecord()
		if err != nil {
			return files
		}
		if record.Mode&cpio.S_IFMT != cpio.S_IFREG {
			continue
		}
		content, err := io.ReadAll(io.NewSectionReader(record, 0, int64(record.FileSize)))
		if err != nil {
			return files
		}
		files = append(files, archivedFile{record.Name, content})
	}
}
