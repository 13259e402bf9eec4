package applog

import (
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/formthefog/formation/fogvm/guestwire"
)

func TestSummarizeOutput(t *testing.T) {
	const postgres = `"root" execution of the PostgreSQL server is not permitted.
The server must be started under an unprivileged user ID to prevent
possible system security compromise.  See the documentation for
more information on how to properly start the server.
`
	for _, tc := range []struct {
		name, output string
		room         int
		want         string
	}{
		{"nothing", "\n\n", 50, ""},
		{"short output is kept whole", "one\ntwo\n", 50, "one | two"},
		{"long output starts at the error", "starting\nreading /etc/app.conf\n" + postgres, 100,
			`"root" execution of the PostgreSQL server is not permitted. | The server must be started under an…`},
		{"Python: the exception, not the code", "Traceback (most recent call last):\n  File \"/app/main.py\", line 1, in <module>\n    raise NetworkError()\nModuleNotFoundError: No module named 'shared'\n", 60,
			"ModuleNotFoundError: No module named 'shared'"},
		{"Node: the error, not the stack", "node:internal/modules/cjs/loader:1080\n  throw err;\n  ^\n\nError: Cannot find module 'express'\nRequire stack:\n- /app/server.js\n    at Module._resolveFilename\n", 60,
			"Error: Cannot find module 'express' | Require stack: | -…"},
		{"a clearer error line is preferred", "config not found, taking defaults, which is fine\nlistening soon\nFATAL: no database\n", 30, "FATAL: no database"},
		{"without an error line, the end is kept", "one one one\ntwo two two\nthree three\n", 26, "two two two | three three"},
		{"curl's progress meter is skipped", "  % Total    % Received % Xferd  Average Speed   Time    Time     Time  Current\n                                 Dload  Upload   Total   Spent    Left  Speed\n" +
			"\r  0     0    0     0    0     0      0      0 --:--:-- --:--:-- --:--:--     0\ncurl: (7) Failed to connect to localhost port 8080\n", 100, "curl: (7) Failed to connect to localhost port 8080"},
		{"colours and overwritten text are removed", "10%\r50%\r\x1b[31mbroken\x1b[0m\r\n", 50, "broken"},
	} {
		if got := Summarize(tc.output, tc.room); got != tc.want {
			t.Errorf("%s: %q, want %q", tc.name, got, tc.want)
		}
	}
}

func FuzzTelling(f *testing.F) {
	f.Add("a\x1b[31mb\nerror: é\r\n", 10)
	f.Add("\x1b[", 0)
	f.Fuzz(func(t *testing.T, output string, room int) {
		room = 3 + max(0, room)%300
		got := Summarize(output, room)
		if len(got) > room || strings.Contains(got, "\n") || utf8.ValidString(output) && !utf8.ValidString(guestwire.ClipReason(got)) {
			t.Errorf("the summary for a limit of %d bytes is too long, has a newline or is invalid UTF-8: %q", room, got)
		}
	})
}
