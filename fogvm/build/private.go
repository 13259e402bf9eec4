package build

import (
	"archive/tar"
	"bytes"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/formthefog/formation/fogvm/build/credential"
)

// maxPrivateFile limits a file that looks like a credential, which is read into memory.
const maxPrivateFile = 2 << 20

// ErrPrivateTooLarge means that the files that look like credentials exceed a limit.
var ErrPrivateTooLarge = errors.New("too large for the instance's secrets")

// PrivateFiles collects the changed files that look like credentials, instead of the layer.
type PrivateFiles struct {
	// Include lists files and folders that go into the layer however they look.
	Include []string
	// MaxBytes limits the files together.
	MaxBytes int

	Files []PrivateFile
	bytes int
}

// PrivateFile is a regular file or a hard link to an earlier one.
type PrivateFile struct {
	Header  tar.Header
	Content []byte
}

func (p *PrivateFiles) isIncluded(name string) bool {
	return slices.ContainsFunc(p.Include, func(top string) bool {
		return strings.HasPrefix("/"+name+"/", strings.TrimSuffix(path.Clean(top), "/")+"/")
	})
}

// take keeps a file if it is private. Otherwise it returns a reader with the file's whole content.
func (p *PrivateFiles) take(h *tar.Header, body io.Reader, out *ChangedFiles) (taken bool, _ io.Reader, _ error) {
	own := tar.Header{Typeflag: h.Typeflag, Name: path.Clean(h.Name), Mode: h.Mode, Uid: h.Uid, Gid: h.Gid, Size: h.Size, Linkname: h.Linkname}
	if h.Typeflag == tar.TypeLink {
		taken = slices.ContainsFunc(p.Files, func(f PrivateFile) bool { return f.Header.Name == h.Linkname })
		if taken {
			p.Files = append(p.Files, PrivateFile{Header: own})
		} else if !p.isIncluded(own.Name) && credential.Is(own.Name, nil) {
			out.addWarning("/%s looks like a credential, but is in the pack as a hard link to /%s", own.Name, h.Linkname)
		}
		return taken, body, nil
	}
	if h.Typeflag != tar.TypeReg || h.Size == 0 || p.isIncluded(own.Name) {
		return false, body, nil
	}
	head, err := io.ReadAll(io.LimitReader(body, 1<<10))
	body = io.MultiReader(bytes.NewReader(head), body)
	if err != nil || !credential.Is(own.Name, head) {
		return false, body, err
	}
	if h.Size > maxPrivateFile {
		return false, nil, fmt.Errorf("it looks like a credential, and is %w", ErrPrivateTooLarge)
	}
	content, err := io.ReadAll(body)
	if err != nil || isPublicPEM(own.Name, content) {
		return false, bytes.NewReader(content), err
	}
	const headerBytes = 2 << 10
	if p.bytes += len(content) + headerBytes; p.bytes > p.MaxBytes {
		return false, nil, fmt.Errorf("with this one, the files that look like credentials are %w", ErrPrivateTooLarge)
	}
	p.Files = append(p.Files, PrivateFile{own, content})
	return true, nil, nil
}

// isPublicPEM reports whether a file named like a key has only certificates, public keys and the
// like. Packages install large files of that kind, such as Python's cacert.pem.
func isPublicPEM(name string, content []byte) bool {
	if ext := strings.ToLower(path.Ext(name)); ext != ".pem" && ext != ".key" {
		return false
	}
	blocks := bytes.Split(content, []byte("-----BEGIN "))[1:]
	return len(blocks) > 0 && !slices.ContainsFunc(blocks, func(block []byte) bool {
		kind, _, _ := strings.Cut(string(block[:min(len(block), 80)]), "-----")
		return !strings.Contains(kind, "CERTIFICATE") && !strings.Contains(kind, "PUBLIC KEY") && !strings.HasSuffix(kind, "PARAMETERS") && kind != "X509 CRL"
	})
}

// Archive returns the files as a tar stream. It has no times, so equal files give equal bytes.
func (p *PrivateFiles) Archive() ([]byte, error) {
	var b bytes.Buffer
	w := tar.NewWriter(&b)
	for _, f := range p.Files {
		if err := w.WriteHeader(&f.Header); err != nil {
			return nil, fmt.Errorf("/%s: %w", f.Header.Name, err)
		}
		if _, err := w.Write(f.Content); err != nil {
			return nil, fmt.Errorf("/%s: %w", f.Header.Name, err)
		}
	}
	err := w.Close()
	return b.Bytes(), err
}
