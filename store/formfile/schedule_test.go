package formfile_test

import (
	"reflect"
	"strings"
	"testing"

	"github.com/formthefog/formation/store/formfile"
	"github.com/formthefog/formation/store/run"
)

func TestScheduleLinesBecomeJobs(t *testing.T) {
	f, err := formfile.Parse("Formfile", []byte(`NAME a
SCHEDULE "30  2 * * *" python3 /app/report.py > $OUT
SCHEDULE @daily ["python3", "report.py"]
SCHEDULE --name=tidy --zone=Europe/Berlin --timeout=5m '* * * * *' [ -f x ] && rm x
`))
	if err != nil {
		t.Fatal(err)
	}
	want := []run.Job{
		{Name: "python3-report", Cron: "30 2 * * *", Command: []string{"/bin/sh", "-c", "python3 /app/report.py > $OUT"}},
		{Name: "python3-report-2", Cron: "@daily", Command: []string{"python3", "report.py"}},
		{Name: "tidy", Cron: "* * * * *", Zone: "Europe/Berlin", Timeout: 300, Command: []string{"/bin/sh", "-c", "[ -f x ] && rm x"}},
	}
	if !reflect.DeepEqual(f.Jobs, want) {
		t.Errorf("got %#v", f.Jobs)
	}
}

func TestBadScheduleLinesAreRefused(t *testing.T) {
	for lines, want := range map[string]string{
		`SCHEDULE 30 2 * * * a`:                                  "in double quotes",
		`SCHEDULE --name=a`:                                      "in double quotes",
		`SCHEDULE "30 2 * * *"`:                                  "needs a command",
		`SCHEDULE "0 0 31 4 *" a`:                                "never due",
		`SCHEDULE @daily --zone=UTC a`:                           "come before",
		`SCHEDULE --zone=Berlin @daily a`:                        "Europe/Berlin",
		`SCHEDULE --timeout=0s @daily a`:                         "from 1s",
		`SCHEDULE --name=A_b @daily a`:                           "valid name",
		"CONFIDENTIAL\nSCHEDULE @daily true":                     "confidential instance cannot",
		"SCHEDULE --name=a @daily a\nSCHEDULE --name=a @daily b": "two jobs",
		strings.Repeat("SCHEDULE @daily a\n", run.MaxJobs+1):     "limit of 16",
	} {
		if _, err := formfile.Parse("Formfile", []byte("NAME a\n"+lines)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", lines, err, want)
		}
	}
}
