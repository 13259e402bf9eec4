package imagetest

import (
	"archive/tar"
	"bytes"
	"debug/elf"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// Port is where the bootable images serve the folder /www over HTTP. The page at / is the
// image's kind and a newline: "scratch\n", "musl\n" or "debian\n".
const Port = 8080

const (
	busyboxPath = "/bin/busybox"
	setupHint   = "run scripts/setup.sh test"
)

// Scratch returns an image of one layer: the static program /httpd and its page. The image
// has no /etc and no /bin/sh.
func Scratch() (v1.Image, error) {
	busybox, err := readBusybox()
	if err != nil {
		return nil, err
	}
	return addServer("scratch", nil, Program("httpd", busybox))
}

// Musl returns an image of two layers that resembles Alpine: musl's loader, a static busybox,
// no shared glibc, and the accounts root, app (1000:1000) and nobody. Its command
// "resolve NAME" prints the addresses that musl finds, one a line, or exits with code 1.
// The commands of busybox do not use musl's resolver.
func Musl() (v1.Image, error) {
	busybox, err := readBusybox()
	if err != nil {
		return nil, err
	}
	applets, err := runTool("", busyboxPath, "--list-full")
	if err != nil {
		return nil, err
	}
	resolver, err := compileResolver()
	if err != nil {
		return nil, err
	}
	var entries []Entry
	for dir := range strings.FieldsSeq("bin dev etc home lib proc run sbin sys usr usr/bin usr/sbin var") {
		entries = append(entries, Dir(dir))
	}
	entries = append(entries,
		Dir("root").WithMode(0o700), Dir("tmp").WithMode(0o1777), Dir("home/app").WithOwner(1000, 1000),
		Symlink("var/run", "../run"),
		File("etc/passwd", "root:x:0:0:root:/root:/bin/sh\napp:x:1000:1000::/home/app:/bin/sh\nnobody:x:65534:65534::/:/bin/false\n"),
		File("etc/group", "root:x:0:\napp:x:1000:\nnobody:x:65534:\n"),
		Program("bin/busybox", busybox), Symlink("bin/sh", busyboxPath))
	for applet := range strings.FieldsSeq(string(applets)) {
		if applet != "bin/busybox" && applet != "bin/sh" {
			entries = append(entries, Symlink(applet, busyboxPath))
		}
	}
	system, err := Layer(append(entries, resolver...)...)
	if err != nil {
		return nil, err
	}
	return addServer("musl", []v1.Layer{system}, Symlink("httpd", busyboxPath))
}

// Debian returns an image of two layers: the squashfs file rootfs of a base without its SSH
// and SFTP servers, and the HTTP server. The image can install packages with apt-get.
func Debian(rootfs string) (v1.Image, error) {
	busybox, err := readBusybox()
	if err != nil {
		return nil, err
	}
	archive, err := runTool("", "sqfs2tar", rootfs)
	if err != nil {
		return nil, err
	}
	if archive, err = removeSSHServer(archive); err != nil {
		return nil, fmt.Errorf("read %s: %w", rootfs, err)
	}
	return addServer("debian", []v1.Layer{RawLayer(archive)}, Program("httpd", busybox))
}

func addServer(kind string, below []v1.Layer, httpd Entry) (v1.Image, error) {
	top, err := Layer(httpd, Dir("www"), File("www/index.html", kind+"\n"))
	if err != nil {
		return nil, err
	}
	port := strconv.Itoa(Port)
	return Image(v1.Config{
		Env:          []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
		Cmd:          []string{"/httpd", "-f", "-p", port, "-h", "/www"},
		ExposedPorts: map[string]struct{}{port + "/tcp": {}},
	}, append(below, top)...)
}

func removeSSHServer(archive []byte) ([]byte, error) {
	out := bytes.NewBuffer(make([]byte, 0, len(archive)))
	r, w := tar.NewReader(bytes.NewReader(archive)), tar.NewWriter(out)
	for {
		header, err := r.Next()
		if errors.Is(err, io.EOF) {
			err = w.Close()
			return out.Bytes(), err
		}
		if err != nil {
			return nil, err
		}
		if name := header.Name; name == "usr/sbin/sshd" || strings.HasPrefix(name, "etc/ssh/sshd_config") ||
			strings.HasSuffix(name, "/sftp-server") {
			continue
		}
		header.Format = tar.FormatPAX
		if err := w.WriteHeader(header); err != nil {
			return nil, err
		}
		if _, err := io.Copy(w, r); err != nil {
			return nil, err
		}
	}
}

const resolverSource = `
#include <netdb.h>
#include <stdio.h>

int main(int argc, char **argv) {
	struct addrinfo hints = {.ai_socktype = SOCK_STREAM}, *a;
	char text[64];
	int err = getaddrinfo(argv[1], NULL, &hints, &a);
	for (; !err && a; a = a->ai_next) {
		err = getnameinfo(a->ai_addr, a->ai_addrlen, text, sizeof text, NULL, 0, NI_NUMERICHOST);
		if (!err) puts(text);
	}
	if (err) fprintf(stderr, "resolve: %s\n", gai_strerror(err));
	return err != 0;
}
`

// compileResolver returns the program "resolve" and its loader, which is all of musl.
func compileResolver() ([]Entry, error) {
	dir, err := os.MkdirTemp("", "imagetest-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	path := filepath.Join(dir, "resolve")
	if _, err := runTool(resolverSource, "musl-gcc", "-s", "-o", path, "-x", "c", "-"); err != nil {
		return nil, err
	}
	program, loaderPath, err := readProgram(path)
	if err != nil {
		return nil, err
	}
	loader, err := os.ReadFile(loaderPath)
	if err != nil {
		return nil, fmt.Errorf("read musl's loader: %w", err)
	}
	return []Entry{Program("usr/bin/resolve", program), Program(loaderPath[1:], string(loader))}, nil
}

func readBusybox() (string, error) {
	program, loader, err := readProgram(busyboxPath)
	if err != nil {
		return "", fmt.Errorf("read busybox: %w; %s", err, setupHint)
	}
	if loader != "" {
		return "", fmt.Errorf("%s is not linked statically; %s", busyboxPath, setupHint)
	}
	return program, nil
}

// readProgram returns an ELF file and the path of its loader, which is "" for a static program.
func readProgram(path string) (program, loader string, err error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return "", "", err
	}
	file, err := elf.NewFile(bytes.NewReader(content))
	if err != nil {
		return "", "", err
	}
	var interp []byte
	if section := file.Section(".interp"); section != nil {
		interp, err = section.Data()
	}
	return string(content), strings.TrimRight(string(interp), "\x00"), err
}

func runTool(stdin, tool string, args ...string) ([]byte, error) {
	var stderr bytes.Buffer
	cmd := exec.Command(tool, args...)
	cmd.Stdin, cmd.Stderr = strings.NewReader(stdin), &stderr
	out, err := cmd.Output()
	if errors.Is(err, exec.ErrNotFound) {
		return nil, fmt.Errorf("%w; %s", err, setupHint)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w: %s", tool, err, bytes.TrimSpace(stderr.Bytes()))
	}
	return out, nil
}
