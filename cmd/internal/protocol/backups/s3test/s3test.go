// Package s3test runs a real S3 server for a test: SeaweedFS, on loopback only and without telemetry.
package s3test

import (
	"context"
	"crypto/rand"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/formthefog/formation/cmd/internal/protocol/backups/place"
	"github.com/formthefog/formation/internal/testing/testtier"
	"github.com/formthefog/formation/internal/testing/testwait"
)

const bucket = "backups"

// Start returns the address of an empty bucket. The server ends with the test.
func Start(t *testing.T) place.Address {
	t.Helper()
	testtier.NeedSlow(t)
	program := os.Getenv("FORMATION_S3_SERVER")
	if program == "" {
		t.Skip("make test runs this test; or set FORMATION_S3_SERVER to the output of scripts/s3-server.sh")
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	dir, err := os.MkdirTemp("", "s3-") // short enough for sockets
	must(err)
	t.Cleanup(func() { os.RemoveAll(dir) })
	a := place.Address{To: "s3://" + bucket, AccessKey: rand.Text(), SecretKey: rand.Text()}
	must(os.WriteFile(filepath.Join(dir, "s3.json"), fmt.Appendf(nil,
		`{"identities":[{"name":"test","credentials":[{"accessKey":%q,"secretKey":%q}],"actions":["Admin","Read","Write","List"]}]}`, a.AccessKey, a.SecretKey),
		0o600))
	args := []string{
		"server", "-dir", dir, "-ip", "127.0.0.1", "-ip.bind", "127.0.0.1", "-master.telemetry=false", "-master.peers", "none",
		"-master.volumeSizeLimitMB", "256", "-volume.max", "32", "-volume.minFreeSpace", "200MiB", "-filer.localSocket", filepath.Join(dir, "filer.sock"),
		"-s3", "-s3.config", filepath.Join(dir, "s3.json"), "-s3.iam=false", "-s3.port.iceberg", "0", "-s3.localSocket", filepath.Join(dir, "s3.sock"),
	}
	var held []net.Listener // until all ports are chosen, so that they differ
	var ports []string
	for _, flag := range []string{
		"master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc", "s3.port.grpc", "s3.port",
	} {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		must(err)
		held, ports = append(held, l), append(ports, strings.TrimPrefix(l.Addr().String(), "127.0.0.1:"))
		args, a.Endpoint = append(args, "-"+flag, ports[len(ports)-1]), "http://"+l.Addr().String()
	}
	for _, l := range held {
		must(l.Close())
	}
	log, err := os.Create(filepath.Join(dir, "log"))
	must(err)
	defer log.Close()
	server := exec.Command(program, args...)
	server.Dir, server.Env, server.Stdout, server.Stderr = dir, []string{"HOME=" + dir, "TMPDIR=" + dir}, log, log
	server.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	runtime.LockOSThread() // that signal comes when this thread ends, which another test could otherwise cause
	must(server.Start())
	t.Cleanup(func() {
		_, _ = server.Process.Kill(), server.Wait() // both report only that it has ended
		for _, port := range ports {                // it has no option for the folder of these sockets
			left, _ := filepath.Glob("/tmp/seaweedfs-*-" + port + ".sock")
			for _, socket := range left {
				os.Remove(socket)
			}
		}
		if text, err := os.ReadFile(log.Name()); t.Failed() && err == nil {
			t.Logf("the end of the S3 server's log:\n%s", text[max(0, len(text)-4000):])
		}
	})
	client, err := minio.New(strings.TrimPrefix(a.Endpoint, "http://"), &minio.Options{
		Creds: credentials.NewStaticV4(a.AccessKey, a.SecretKey, ""), MaxRetries: 1,
	})
	must(err)
	testwait.UntilNil(t, 2*time.Minute, "the S3 server to store an object", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		if exists, err := client.BucketExists(ctx, bucket); err != nil {
			return err
		} else if !exists {
			return fmt.Errorf("the bucket was missing; creating it gave: %v", client.MakeBucket(ctx, bucket, minio.MakeBucketOptions{}))
		}
		if _, err := client.PutObject(ctx, bucket, "ready", strings.NewReader("yes"), 3, minio.PutObjectOptions{}); err != nil {
			return err
		}
		return client.RemoveObject(ctx, bucket, "ready", minio.RemoveObjectOptions{})
	})
	return a
}
