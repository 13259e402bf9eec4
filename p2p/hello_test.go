package p2p

import (
	"bytes"
	"errors"
	"strings"
	"testing"
	"unicode/utf8"
)

func TestHelloRoundTrip(t *testing.T) {
	for _, size := range []int{0, 1, 300, MaxHello} {
		for _, client := range []bool{false, true} {
			var b bytes.Buffer
			want := bytes.Repeat([]byte{0xa5}, size)
			check(t, writeHello(&b, want, client))
			got, c, err := readHello(&b)
			if err != nil || !bytes.Equal(got, want) || c != client || b.Len() != 0 {
				t.Errorf("wrote a hello of %d bytes, client %v; read %d bytes, client %v, error %v", size, client, len(got), c, err)
			}
		}
	}
	if err := writeHello(&bytes.Buffer{}, make([]byte, MaxHello+1), false); !errors.Is(err, ErrTooLarge) {
		t.Errorf("writing an oversize hello: got %v, want ErrTooLarge", err)
	}
}

func TestReasonIsMadeSafe(t *testing.T) {
	for in, want := range map[string]string{
		"plain":                  "plain",
		"two\nlines\x1b[31m red": "two lines [31m red",
		"bad \xff utf-8":         "bad ? utf-8",
		strings.Repeat("é", 200): strings.Repeat("é", MaxReason/2),
	} {
		var b bytes.Buffer
		check(t, writeVerdict(&b, errors.New(in)))
		got, refused, err := readVerdict(&b)
		if err != nil || !refused || got != want {
			t.Errorf("%q arrives as %q, %v, %v", in, got, refused, err)
		}
	}
}

// A proof follows the reason, and a refusal without a proof is still valid.
func TestProofOfARefusal(t *testing.T) {
	for _, want := range [][]byte{nil, []byte("signed"), make([]byte, MaxProof)} {
		var b bytes.Buffer
		check(t, writeVerdict(&b, &ProvenError{Err: errors.New("out"), Proof: want}))
		reason, refused, err := readVerdict(&b)
		if err != nil || !refused || reason != "out" {
			t.Errorf("%q, %v, %v", reason, refused, err)
		}
		if got, err := readProof(&b); err != nil || !bytes.Equal(got, want) {
			t.Errorf("a proof of %d bytes was read back wrongly: %d bytes, error %v", len(want), len(got), err)
		}
	}
}

// Reading any input terminates and uses limited memory.
func FuzzHello(f *testing.F) {
	for _, seed := range [][]byte{nil, {1, 0, 0, 0}, {1, 1, 0, 2, 'h', 'i'}, {1, 0, 0xff, 0xff}, {2, 0, 0, 0}, {2, 0, 3, 'n', 'o', 0x1b}} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if hello, client, err := readHello(bytes.NewReader(b)); err == nil {
			if len(hello) > MaxHello {
				t.Fatalf("readHello accepted %d bytes, more than MaxHello", len(hello))
			}
			var again bytes.Buffer
			check(t, writeHello(&again, hello, client))
			if back, c, err := readHello(&again); err != nil || c != client || !bytes.Equal(back, hello) {
				t.Fatalf("the hello did not survive a write and a read: %v", err)
			}
		}
		if proof, err := readProof(bytes.NewReader(b)); err == nil && len(proof) > MaxProof {
			t.Fatalf("readProof accepted %d bytes, more than MaxProof", len(proof))
		}
		if reason, _, err := readVerdict(bytes.NewReader(b)); err == nil {
			if len(reason) > MaxReason || !utf8.ValidString(reason) || strings.ContainsAny(reason, "\n\r\x1b\x00") {
				t.Fatalf("reason %q", reason)
			}
		}
	})
}
