package gate

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"os"
	"testing"
	"time"

	"github.com/formthefog/formation/crdt/instancekey"
	"github.com/formthefog/formation/fogvm/confidential/custody"
	"github.com/formthefog/formation/fogvm/guestwire"
	"github.com/formthefog/formation/fogvm/guestwire/ownerstream"
	"github.com/formthefog/formation/internal/codes"
	"github.com/formthefog/formation/store/rootnode"
	"github.com/formthefog/formation/store/run"
)

// Texts that only the guest and its owner may see.
const (
	secretMarker = "marker-of-a-secret"
	outputMarker = "marker-of-the-output"
	fileMarker   = "marker-of-a-file"
)

const publicPort, privatePort = 8080, 8081

// serverScript answers each client, after the client's last byte, with the number of its bytes.
const serverScript = `use IO::Socket::INET; $| = 1; print "` + outputMarker + `\n"; $port = fork ? 8080 : 8081;
$l = IO::Socket::INET->new(LocalPort => $port, Listen => 9, ReuseAddr => 1); undef $/; while ($c = $l->accept) { print $c length(<$c>); close $c }`

func serverPack(confidential string) rootnode.RunConfig {
	return rootnode.RunConfig{
		Entrypoint:   []string{"perl", "-e", serverScript},
		Expose:       []rootnode.Port{{Port: publicPort, Proto: "tcp", Public: true}, {Port: privatePort, Proto: "tcp"}},
		Confidential: confidential, Volumes: []run.Volume{{Path: "/data", Bytes: 1 << 30}},
	}
}

// checkCard knocks in an order in which the last answer proves that the others are not coming.
func checkCard(q *qemu, h *hostSide) {
	h.Helper()
	q.card.knock("2001:db8::7", 1000, privatePort)
	q.card.knock(guestwire.Gateway, 1001, privatePort)
	q.card.knock(guestwire.Gateway, 1002, 22)
	q.card.knock("172.16.0.9", 1003, publicPort)
	q.card.knock(guestwire.Gateway, 1004, publicPort)
	h.waitUntil("the public port's answer", func() bool { return q.card.seen.contains("answers 1004") })
	for port := 1000; port < 1004; port++ {
		if q.card.seen.contains(fmt.Sprint("answers ", port)) {
			h.Errorf("the guest has answered knock %d", port)
		}
	}
}

func checkOutgoingIPv6(q *qemu, h *hostSide) {
	h.Helper()
	h.expect(`bash -c 'echo private >/dev/udp/fd12::9/7; exec 3<>/dev/udp/2001:db8::8/7; echo "by IPv$((2*3))" >&3; head -n 1 <&3'`, "by IPv6")
	if q.card.seen.contains("to f") {
		h.Errorf("a packet for a private IPv6 address has reached the host:\n%s", q.card.seen.data)
	}
}

func checkOwnersPort(h *hostSide) {
	h.Helper()
	c := h.open(ownerstream.Request{Port: privatePort})
	defer c.Close()
	_, err := io.WriteString(c, "12345")
	h.Must(err)
	h.Must(c.CloseWrite())
	if answer, err := io.ReadAll(c); string(answer) != "5" || err != nil {
		h.Errorf("the private port answers the owner with %q, %v", answer, err)
	}
}

func TestRealGuestServesItsOwnerAndHidesEverythingFromItsHost(t *testing.T) {
	s := newSite(t, serverPack(run.ConfidentialOn))
	s.SetSecret("TOKEN", secretMarker, true)
	q, h := s.boot(s.honestLaunch(0))
	s.Must(h.conn.SetSecrets([]guestwire.Secret{{Name: "TOKEN", Value: []byte("from the host")}}))
	s.Must(h.conn.Configure(guestwire.Config{Entrypoint: []string{"touch", "/obeyed"}}))
	status := h.awaitStatus(guestwire.PhaseReady, "")
	t.Logf("CPU time of the first boot: %s", q.cpuTime())

	key := s.InstanceKey()
	proof, _ := base64.RawStdEncoding.DecodeString(status.MeshKeyProof)
	if status.SSHHostKey != guestwire.HostKeySeed(key.HostKeySeed(0)).Public() || !instancekey.IsMeshKeyProven(key.Public(), 0, status.MeshKey, proof) || status.Volumes.Bytes == 0 {
		t.Errorf("the status is %+v; the owner sees %+v", status, h.fullStatus())
	}
	if _, err := h.runAsHost("touch", "/obeyed"); codes.Of(err) != codes.NotAllowed {
		t.Errorf("a command of the host: %v", err)
	}
	s.Must(h.conn.SetTime(time.Unix(1000, 0)))
	checkCard(q, h)
	checkOutgoingIPv6(q, h)
	checkOwnersPort(h)
	h.expect(`ls /obeyed 2>/dev/null; echo "[$TOKEN]"; [ $(date +%s) -ge 4000000000 ] && echo late`, "["+secretMarker+"]\nlate")
	h.expect(`for f in /data/file /file; do yes `+fileMarker+` | head -c 100000 >$f; done; touch /data/new; chattr +C /data/new; ls /obeyed`, "Invalid argument")
	h.expect(`test -e /obeyed || echo ignored`, "ignored")
	h.expect(`for n in db 0.db db.dev.formation.cloud example.com; do getent hosts $n; done`, forgedAddress)
	h.expect(`cp /etc/resolv.conf /tmp; echo nameserver `+guestwire.Gateway+` >/etc/resolv.conf; getent hosts db || echo denied; cp /tmp/resolv.conf /etc`, "denied")
	if q.card.seen.contains("db.") || !q.card.seen.contains("query example.com.") {
		t.Errorf("the host has seen:\n%s", q.card.seen.data)
	}
	h.expect(`p=$(grep -la '^@form-gate' /proc/[0-9]*/cmdline | cut -d/ -f3); kill $p; cat /proc/$p/oom_score_adj`, "-1000")
	s.SetSecret("later", "arrives", false)
	h.call(custody.Call{News: s.News()})
	h.expect(`until cat /run/secrets/later; do sleep 0.1; done`, "arrives")
	if logs := h.readLogs(); logs != outputMarker+"\n" {
		t.Errorf("the logs are %q", logs)
	}
	if t.Failed() {
		h.expect("dmesg | tail -n 40", "the kernel's log, for the failure above")
	}
	q.stop(h)
	if len(s.marks) != 1 {
		t.Errorf("%d marks, want that of the volumes", len(s.marks))
	}

	wrapping := key.Disks(0)
	for _, text := range []string{secretMarker, outputMarker, fileMarker, string(key[:]), string(wrapping[:]), string(key.HostKeySeed(0)), "_BHRfS_M"} {
		if h.received.contains(text) || q.card.frames.contains(text) {
			t.Errorf("the host has received %q", text)
		}
		for _, serial := range []string{guestwire.DiskSerial, guestwire.VolumesSerial} {
			if bytes.Contains(s.readFile(s.path(serial)), []byte(text)) {
				t.Errorf("the disk %s contains %q", serial, text)
			}
		}
	}
}

func (s *site) readFile(path string) []byte {
	data, err := os.ReadFile(path)
	s.Must(err)
	return data
}
