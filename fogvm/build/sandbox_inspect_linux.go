package build

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os/exec"

	contfs "github.com/containerd/continuity/fs"

	"github.com/docker/go-units"
	"github.com/formthefog/formation/fogvm/build/squashfs"
)

func serveInspect(req *request) (reply, error) {
	root, err := mountReadOnly(req.Stack, req.Userns)
	if err != nil {
		return reply{}, err
	}
	a, err := accountsIn(root)
	if err != nil {
		return reply{}, err
	}
	_, _, noCA := findSource(root, caBundle)
	_, _, noSystemd := findSource(root, systemdPath)
	return reply{Accounts: &a, HasCA: noCA == nil, Systemd: noSystemd == nil}, nil
}

// accountsIn reads the users and groups of an image. An image without /etc/passwd has none.
func accountsIn(root string) (accounts, error) {
	passwd, group, err := readAccountFiles(root)
	if err != nil {
		return accounts{}, err
	}
	return readAccounts(bytes.NewReader(passwd), bytes.NewReader(group))
}

func readAccountFiles(root string) (passwd, group []byte, err error) {
	if passwd, err = readImageFile(root, "/etc/passwd"); err == nil {
		group, err = readImageFile(root, "/etc/group")
	}
	if err != nil {
		err = fmt.Errorf("read the accounts of the image: %w", err)
	}
	return passwd, group, err
}

// readImageFile reads a small file of an untrusted image. A missing file is empty.
func readImageFile(root, name string) ([]byte, error) {
	const most = 16 << 20
	file, err := contfs.RootPath(root, name)
	if err != nil {
		return nil, err
	}
	f, err := openFile(file)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	} else if err != nil {
		return nil, err
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, most+1))
	if len(text) > most {
		return nil, fmt.Errorf("%s is larger than %s", name, units.BytesSize(float64(most)))
	}
	return text, err
}

// extractImage unpacks a squashfs image, for hosts that cannot mount it.
func extractImage(req *request) error {
	args := []string{"-no-progress", "-quiet", "-force", "-dest", req.Target}
	filtersAttributes := req.Mode == modeExtractLayer && req.Userns
	if filtersAttributes {
		args = append(args, "-user-xattrs") // a user namespace cannot write trusted.overlay.opaque
	}
	out, err := exec.Command("unsquashfs", append(args, req.Stack.Base)...).CombinedOutput()
	if err != nil {
		return fmt.Errorf("%w: unsquashfs: %w: %s", errHost, err, lastLine(out))
	}
	if filtersAttributes {
		return restoreCapabilities(req.Stack.Base, req.Target)
	}
	return nil
}

// restoreCapabilities gives the unpacked files of an image their capabilities.
func restoreCapabilities(image, dir string) error {
	values := map[string][]byte{}
	err := squashfs.Walk(image, func(f *squashfs.File) error {
		if value := f.PAXRecords[squashfs.XattrPrefix+capabilityAttribute]; value != "" {
			values[f.Name] = []byte(value)
		}
		return nil
	})
	if err != nil {
		return err
	}
	return setCapabilities(dir, values)
}

func measureTree(dir string) (reply, error) {
	usage, err := contfs.DiskUsage(context.Background(), dir)
	return reply{Bytes: usage.Size}, err
}
