package textfile

import (
	"encoding/binary"
	"errors"
	"strings"
	"testing"
	"unicode/utf16"
	"unicode/utf8"

	"pgregory.net/rapid"
)

func encode16(order binary.AppendByteOrder, text string) []byte {
	out := order.AppendUint16(nil, 0xfeff)
	for _, u := range utf16.Encode([]rune(text)) {
		out = order.AppendUint16(out, u)
	}
	return out
}

func TestAllEncodingsGiveTheSameText(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		clean := rapid.StringMatching(`([a-zà-ü€😀 \t=#]{0,8}\n){0,6}`).Draw(t, "text")
		for name, b := range map[string][]byte{
			"plain":         []byte(clean),
			"mark":          []byte("\ufeff" + clean),
			"CR LF":         []byte(strings.ReplaceAll(clean, "\n", "\r\n")),
			"CR":            []byte(strings.ReplaceAll(clean, "\n", "\r")),
			"CR CR LF":      []byte(strings.ReplaceAll(clean, "\n", "\r\r\n")),
			"UTF-16LE":      encode16(binary.LittleEndian, clean),
			"UTF-16BE CRLF": encode16(binary.BigEndian, strings.ReplaceAll(clean, "\n", "\r\n")),
		} {
			got, err := Read(b)
			if err != nil || got != clean {
				t.Fatalf("%s: %q, %v; want %q", name, got, err, clean)
			}
		}
	})
}

func TestInvalidTextIsRefused(t *testing.T) {
	for in, want := range map[string]string{
		"a\nGr\xfc\xdfe\n":            "2:3: not UTF-8: byte 0xfc: save the file as UTF-8 text",
		"a\nb\x00\n":                  "2:2: control character U+0000: save the file as UTF-8 text",
		"a\x00b\x00\n\x00":            "1:2: control character U+0000: save the file as UTF-8 text",
		"\x00a\x00b\x00\n":            "1:1: control character U+0000: save the file as UTF-8 text",
		"\xff\xfea\x00\r\x00\x01\x00": "2:1: control character U+0001",
	} {
		_, err := Read([]byte(in))
		var at *Error
		if !errors.As(err, &at) || err.Error() != want {
			t.Errorf("%q: %v, want %s", in, err, want)
		}
	}
}

func FuzzRead(f *testing.F) {
	for _, s := range []string{"", "a", "\ufeffa\r\n", "\xff\xfea\x00\r\x00\n\x00", "\xfe\xff\x00a", "a\x00b\x00", "\r\r\n\r"} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		text, err := Read(b)
		var at *Error
		if err != nil {
			if !errors.As(err, &at) || at.Line < 1 || at.Col < 1 {
				t.Fatalf("%v", err)
			}
			return
		}
		if !utf8.ValidString(text) || strings.ContainsAny(text, "\r\x00") {
			t.Fatalf("%q gives %q", b, text)
		}
		if again, err := Read([]byte(text)); err != nil || again != strings.TrimPrefix(text, "\ufeff") {
			t.Fatalf("%q, read again: %q, %v", text, again, err)
		}
	})
}
