// Tests of the client against a scripted server. tests/web/remote/test_clients.py also runs it against `relet web`.
package relet

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net/http"
	"net/http/httptest"
	"reflect"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"
)

type reply struct {
	status int
	body   string
}

func problem(status int, kind string) *reply {
	return &reply{status, fmt.Sprintf(`{"type": "urn:relet:problem:%s", "detail": "is %[1]s"}`, kind)}
}

func serve(t *testing.T, answer func(body []byte, header http.Header) *reply) Client {
	var mutex sync.Mutex
	server := httptest.NewServer(http.HandlerFunc(func(writer http.ResponseWriter, request *http.Request) {
		body, _ := io.ReadAll(request.Body)
		mutex.Lock()
		defer mutex.Unlock()
		response := answer(body, request.Header)
		writer.WriteHeader(response.status)
		io.WriteString(writer, response.body)
	}))
	t.Cleanup(server.Close)
	return Client{Server: server.URL, Token: "k"}
}

// script runs one job for each of its tasks. The server stops the worker after the last report.
type script struct {
	tasks []TaskFunc
	// intercept may change the server's answer, or return a reply in its place.
	intercept func(request workRequest, size int, answer *workAnswer) *reply
	options   WorkerOptions
}

func (s script) run(ctx context.Context, t *testing.T) ([]runReport, error) {
	reports, tasks, count := make([]runReport, len(s.tasks)), map[string]TaskFunc{}, 0
	for index, task := range s.tasks {
		tasks[strconv.Itoa(index)] = task
	}
	client := serve(t, func(body []byte, _ http.Header) *reply {
		var request workRequest
		json.Unmarshal(body, &request)
		answer := workAnswer{Cursor: "c", Leases: map[string]float64{}}
		for name := range tasks {
			answer.Leases[name+"/1"] = 60
			if request.Cursor == "" {
				answer.Jobs = append(answer.Jobs, Job{Job: name, Claim: "1", Task: name, Args: []byte(`{"id":1234567890123456789}`)})
			}
		}
		if s.intercept != nil {
			if response := s.intercept(request, len(body), &answer); response != nil {
				return response
			}
		}
		for _, report := range request.Done {
			index, _ := strconv.Atoi(report.Job)
			reports[index] = report
		}
		if count += len(request.Done); count == len(tasks) {
			answer.Go = "stop"
		}
		text, _ := json.Marshal(answer)
		return &reply{200, string(text)}
	})
	if s.options.Logger == nil {
		s.options.Logger = slog.New(slog.NewTextHandler(io.Discard, nil))
	}
	return reports, client.Work(ctx, tasks, s.options)
}

// expect runs the script, and checks how the summary of each report begins.
func (s script) expect(ctx context.Context, t *testing.T, want ...string) []runReport {
	t.Helper()
	reports, err := s.run(ctx, t)
	if err != nil {
		t.Fatal(err)
	}
	for index, report := range reports {
		got := string(report.Result)
		if report.Error != nil {
			got = fmt.Sprintf("retry=%v aborted=%v %s", report.Retry, report.Aborted, *report.Error)
		}
		if !strings.HasPrefix(got, want[index]) {
			t.Errorf("job %d: got %.200s, want %s", index, got, want[index])
		}
	}
	return reports
}

func returns(result any, err error) TaskFunc {
	return func(context.Context, Job) (any, error) { return result, err }
}

func untilAborted(ctx context.Context, _ Job) (any, error) {
	<-ctx.Done()
	return nil, ctx.Err()
}

func hangs(context.Context, Job) (any, error) { select {} }

func TestResultsAndFailuresAreReported(t *testing.T) {
	reports := script{tasks: []TaskFunc{
		returns(nil, fmt.Errorf("load: %w", errors.Join(io.ErrUnexpectedEOF))),
		Typed(func(_ context.Context, args struct{ ID any }, _ Job) (any, error) { return args.ID, nil }),
		Typed(func(_ context.Context, args struct{ ID string }, _ Job) (any, error) { return nil, nil }),
		returns(nil, Final(nil)),
		returns(nil, fmt.Errorf("pay: %w", Final(io.EOF))),
		returns(nil, RetryAfter(io.EOF, 90*time.Second)),
		returns(nil, errors.New("")),
		returns(math.NaN(), nil),
		returns(strings.Repeat("x", 1_300_000), nil),
		func(context.Context, Job) (any, error) { panic("oops") },
		func(context.Context, Job) (any, error) { runtime.Goexit(); return nil, nil },
	}}.expect(context.Background(), t,
		"retry=<nil> aborted=false load: unexpected EOF",
		"1234567890123456789",
		"retry=<nil> aborted=false the arguments do not fit",
		"null",
		"retry=false aborted=false pay: EOF",
		"retry=90 aborted=false EOF",
		"retry=<nil> aborted=false ",
		"retry=false aborted=false the result cannot be sent: json: unsupported value: NaN",
		"retry=false aborted=false the result cannot be sent: the result is too large",
		"retry=<nil> aborted=false panic: oops",
		"retry=<nil> aborted=false panic",
	)
	if !strings.Contains(reports[0].Stack, "Caused by: *errors.errorString: unexpected EOF") {
		t.Errorf("the cause is missing from %q", reports[0].Stack)
	}
	if !strings.Contains(reports[9].Stack, "relet_test.go") {
		t.Errorf("the place of the panic is missing from %q", reports[9].Stack)
	}
}

type hexText string

func (h *hexText) MarshalText() ([]byte, error) { return fmt.Appendf(nil, "%x", string(*h)), nil }

func TestStringWithInvalidUTF8IsRefused(t *testing.T) {
	const latin1 = "caf\xe9"
	type inner struct{ Names []any }
	client := serve(t, func([]byte, http.Header) *reply { return &reply{201, `{"id": "7"}`} })
	for _, value := range []any{latin1, map[string]int{latin1: 1}, map[int]string{1: latin1}, struct{ *inner }{&inner{[]any{latin1}}}} {
		script{tasks: []TaskFunc{returns(value, nil)}}.expect(context.Background(), t,
			"retry=false aborted=false the result cannot be sent: a string is not valid UTF-8")
		if _, err := client.Enqueue(context.Background(), "t", value, EnqueueOptions{}); err == nil {
			t.Errorf("%v was enqueued", value)
		}
	}
	if _, err := client.Enqueue(context.Background(), "t", nil, EnqueueOptions{Unique: latin1}); err == nil {
		t.Error("the unique key was accepted")
	}
}

func TestReplacementCharacterAndInvalidBytesThatAreNotSentAsTextAreAccepted(t *testing.T) {
	type record struct {
		*record
		Text    string
		Raw     json.RawMessage
		Bytes   []byte
		Hex     hexText
		Missing any
		Skipped string `json:"-"`
		private string
	}
	value := &record{nil, "\ufffd", []byte(`"\ufffd"`), []byte("\xe9"), "\xe9", nil, "\xe9", "\xe9"}
	value.record = value
	script{tasks: []TaskFunc{returns(value, nil)}}.expect(context.Background(), t, `{"Text":`)
}

func TestAnswersOfAProxyAndAnOutageDoNotEndTheWorker(t *testing.T) {
	failures := []*reply{{404, "no backend"}, {200, "{}"}, {403, "<html>"}, problem(503, "store"), nil}
	script{tasks: []TaskFunc{returns(7, nil)}, intercept: func(request workRequest, _ int, _ *workAnswer) (next *reply) {
		if len(request.Done) > 0 {
			next, failures = failures[0], failures[1:]
		}
		return next
	}}.expect(context.Background(), t, "7")
}

func TestOnlyAResultThatIsTooLargeByItselfFailsAtA413(t *testing.T) {
	small, large := returns(strings.Repeat("x", 1000), nil), returns(strings.Repeat("x", 3000), nil)
	script{tasks: []TaskFunc{small, small, small, large}, intercept: func(_ workRequest, size int, _ *workAnswer) *reply {
		if size > 2500 {
			return &reply{413, "too large"}
		}
		return nil
	}}.expect(context.Background(), t, `"x`, `"x`, `"x`, "retry=false aborted=false the result is too large")
}

func TestOnlyTheJobWithAnInvalidReportFailsAtA400(t *testing.T) {
	tasks := []TaskFunc{returns(1, nil), returns("bad", nil), returns(2, nil), returns(nil, errors.New("bad")), returns(3, nil)}
	refused := "retry=false aborted=false the task has run, but the server refused its result or error: is usage"
	script{tasks: tasks, intercept: func(request workRequest, _ int, _ *workAnswer) *reply {
		if text, _ := json.Marshal(request.Done); strings.Contains(string(text), "bad") {
			return problem(400, "usage")
		}
		return nil
	}}.expect(context.Background(), t, "1", refused, "2", refused, "3")
}

func TestA400ThatNoReportCausedEndsTheWorker(t *testing.T) {
	for _, task := range []TaskFunc{returns(1, nil), untilAborted} {
		_, err := script{tasks: []TaskFunc{task}, intercept: func(request workRequest, _ int, _ *workAnswer) *reply {
			if request.Cursor != "" {
				return problem(400, "usage")
			}
			return nil
		}}.run(context.Background(), t)
		if response := new(ResponseError); !errors.As(err, &response) || response.Status != 400 {
			t.Errorf("got %v", err)
		}
	}
}

func TestRefusalEndsTheWorkerAndAbortsItsRuns(t *testing.T) {
	aborted := make(chan struct{})
	task := func(ctx context.Context, job Job) (any, error) { defer close(aborted); return untilAborted(ctx, job) }
	_, err := script{tasks: []TaskFunc{task}, intercept: func(request workRequest, _ int, _ *workAnswer) *reply {
		if request.Cursor != "" {
			return problem(401, "unauthorized")
		}
		return nil
	}}.run(context.Background(), t)
	if response := new(ResponseError); !errors.As(err, &response) || response.Kind != "unauthorized" {
		t.Fatalf("got %v", err)
	}
	<-aborted
}

func TestRunIsAbortedWhenItsLeaseEndsDuringAnOutage(t *testing.T) {
	script{tasks: []TaskFunc{untilAborted}, intercept: func(request workRequest, _ int, answer *workAnswer) *reply {
		if answer.Leases["0/1"] = 0.05; request.Cursor != "" && len(request.Done) == 0 {
			return &reply{502, ""}
		}
		return nil
	}}.expect(context.Background(), t, "retry=<nil> aborted=true context canceled")
}

func TestHungRunIsReportedWhenAbandonedAndAWarningIsLoggedOnce(t *testing.T) {
	var log strings.Builder
	script{
		tasks:   []TaskFunc{hangs},
		options: WorkerOptions{Logger: slog.New(slog.NewTextHandler(&log, nil))},
		intercept: func(_ workRequest, _ int, answer *workAnswer) *reply {
			answer.Abandoned, answer.Warnings = []string{"0/1"}, []string{"no such task"}
			return nil
		},
	}.expect(context.Background(), t, "retry=<nil> aborted=true the task did not end")
	if strings.Count(log.String(), "no such task") != 1 {
		t.Errorf("got the log %q", log.String())
	}
}

func TestShutdownLetsJobsFinishThenAbortsThemThenGivesThemBack(t *testing.T) {
	ctx, shutDown := context.WithCancel(context.Background())
	finishes := func(run context.Context, _ Job) (any, error) { shutDown(); return "finished", run.Err() }
	script{
		tasks:   []TaskFunc{finishes, untilAborted, hangs},
		options: WorkerOptions{Grace: 500 * time.Millisecond, abortWait: time.Second},
	}.expect(ctx, t, `"finished"`, "retry=<nil> aborted=true context canceled", "retry=<nil> aborted=true the task did not end")
}

func TestShutdownEndsWhileTheServerIsDown(t *testing.T) {
	ctx, shutDown := context.WithCancel(context.Background())
	script{
		tasks:   []TaskFunc{hangs},
		options: WorkerOptions{Grace: -1, abortWait: time.Millisecond},
		intercept: func(request workRequest, _ int, _ *workAnswer) *reply {
			if request.Cursor == "" {
				return nil
			}
			shutDown()
			return &reply{502, ""}
		},
	}.expect(ctx, t, "")
}

func TestEnqueueRepeatsItsRequestWithTheSameKey(t *testing.T) {
	replies := []*reply{{502, ""}, problem(409, "in-progress"), {201, `{"id": "7", "task": "t", "created": true}`}}
	keys, bodies := map[string]bool{}, map[string]bool{}
	client := serve(t, func(body []byte, header http.Header) (next *reply) {
		keys[header.Get("Idempotency-Key")], bodies[header.Get("Authorization")+" "+string(body)] = true, true
		next, replies = replies[0], replies[1:]
		return next
	})
	options := EnqueueOptions{MaxAttempts: 2, Delay: 1500 * time.Millisecond, At: time.Unix(60, 0)}
	job, err := client.Enqueue(context.Background(), "t", map[string]int64{"id": 1 << 60}, options)
	if err != nil || job != (EnqueuedJob{"7", "t", true}) {
		t.Fatalf("got %v, %v", job, err)
	}
	want := `Bearer k {"max_attempts":2,"task":"t","args":{"id":1152921504606846976},"at":"1970-01-01T00:01:00Z","delay":1.5}`
	if len(keys) != 1 || keys[""] || !reflect.DeepEqual(bodies, map[string]bool{want: true}) {
		t.Errorf("got the keys %v and the bodies %v", keys, bodies)
	}
}

func TestEnqueueRefusesAKeyThatIsNotText(t *testing.T) {
	client := serve(t, func([]byte, http.Header) *reply { return &reply{201, `{"id": "7"}`} })
	for _, key := range []string{"a\nb", "caf\xe9"} {
		_, err := client.Enqueue(context.Background(), "t", nil, EnqueueOptions{IdempotencyKey: key})
		if err == nil || !strings.Contains(err.Error(), "idempotency key") {
			t.Errorf("%q: got %v", key, err)
		}
	}
}

func TestTypedFindsAnUnknownFieldAtAnyDepth(t *testing.T) {
	type Line struct{ SKU string }
	type Common struct{ ID int }
	type arguments struct {
		Common
		Card    *Line `json:"payment_card"`
		Lines   []Line
		Prices  map[string]Line
		Meta    any
		Ignored json.RawMessage
		Due     time.Time
		Hidden  bool `json:"-"`
	}
	for args, want := range map[string]string{
		`{"id":1,"meta":{"a":1},"ignored":{"b":1},"due":"2030-01-31T09:00:00Z"}`: "",
		`{"width":800,"id":1,"lines":[{"extra":1}]}`:                             "",
		`{"width":800,"dry_run":false}`:                                          "dry_run",
		`{"hidden":true}`:                                                        "hidden",
		`{"card":{}}`:                                                            "card",
		`{"payment_card":{"sku":"a","width":null}}`:                              "payment_card.width",
		`{"lines":[{"extra":1},{"sku":"b","gift":{"to":"ann"}}]}`:                "lines[1].gift",
		`{"prices":{"eur":{"sku":5,"tax":0}}}`:                                   "prices.eur.tax",
	} {
		task := Typed(func(_ context.Context, args arguments, _ Job) (int, error) { return args.ID, nil })
		job := Job{Args: []byte(args), Unchecked: []string{"width", "lines[0]"}}
		executeJob(context.Background(), task, job, func(report runReport) {
			if report.Unknown != want || report.Error != nil || (want == "") != (string(report.Result) == "1") {
				t.Errorf("%s: got %+v, want %q", args, report, want)
			}
		})
	}
}

// expectUnknown runs a task with each JSON text, and checks the reported path. For "", the task must succeed.
func expectUnknown[Args any](t *testing.T, unchecked []string, cases map[string]string) {
	t.Helper()
	task := Typed(func(context.Context, Args, Job) (any, error) { return nil, nil })
	for args, want := range cases {
		executeJob(context.Background(), task, Job{Args: []byte(args), Unchecked: unchecked}, func(report runReport) {
			if report.Unknown != want || report.Error != nil {
				t.Errorf("%s: got %q (failed: %t), want %q", args, report.Unknown, report.Error != nil, want)
			}
		})
	}
}

func TestTypedFindsAnUnknownFieldBehindPointersAndEmbeddedStructs(t *testing.T) {
	type Line struct{ SKU string }
	type Common struct{ Owner Line }
	type arguments struct {
		*Common
		Lines   []*Line
		Pair    [2]Line
		Groups  map[int][]map[string]*Line
		private int
	}
	expectUnknown[*arguments](t, nil, map[string]string{
		`{"owner":{"sku":"a"},"lines":[null],"groups":{"1":[{"a.b":{}}]}}`: "",
		`{"owner":{"new":1}}`:                  "owner.new",
		`{"common":{}}`:                        "common",
		`{"private":1}`:                        "private",
		`{"lines":[null,{"new":1}]}`:           "lines[1].new",
		`{"pair":[{},{"new":1}]}`:              "pair[1].new",
		`{"groups":{"1":[{"a.b":{"new":1}}]}}`: "groups.1[0].a.b.new",
	})
}

// firstOfList is an array that decodes itself from a list of any length.
type firstOfList [1]int

func (*firstOfList) UnmarshalJSON([]byte) error { return nil }

func TestTypedFindsAnExtraItemOfAnArray(t *testing.T) {
	type Box struct{ Size [2]int }
	type common struct{ Origin, Shadowed [2]int }
	type Untagged struct{ Edge [2]int }
	type Tagged struct {
		Other []int `json:"Edge"`
	}
	type arguments struct {
		*arguments
		common
		Untagged
		Tagged
		Box      `json:"box"`
		Point    *[2]int `json:"at,omitempty"`
		Boxes    []*Box
		Places   map[string][2]int
		Grid     [1][2]any
		Shadowed []int
		Own      firstOfList
		Meta     any
		Raw      json.RawMessage
	}
	expectUnknown[arguments](t, []string{"boxes[0]"}, map[string]string{
		`{"at":[1,2],"origin":[1],"grid":[[1,[1,2,3]]],"boxes":[{"size":[1,2,3]}]}`:        "",
		`{"shadowed":[1,2,3],"edge":[1,2,3],"own":[1,2,3],"meta":[1,2,3],"raw":[1,2,3,4]}`: "",
		`{"at":[1,2,3]}`:                    "at[2]",
		`{"at":[1,2,null]}`:                 "at[2]",
		`{"origin":[1,2,"px"]}`:             "origin[2]",
		`{"box":{"size":[1,2,3]}}`:          "box.size[2]",
		`{"boxes":[null,{"size":[1,2,3]}]}`: "boxes[1].size[2]",
		`{"places":{"home":[1,2,3]}}`:       "places.home[2]",
		`{"grid":[[1,2,3]]}`:                "grid[0][2]",
	})
}

func TestTypedFindsTwoKeysThatWouldFillTheSameField(t *testing.T) {
	type arguments struct {
		ID    int `json:"id"`
		URL   int `json:"URL"`
		Lines []struct{ SKU string }
		Both  struct {
			Lower int `json:"n"`
			Upper int `json:"N"`
		}
		Counts map[string]int
	}
	expectUnknown[arguments](t, []string{"Id"}, map[string]string{
		`{"id":1,"both":{"n":1,"N":2},"counts":{"a":1,"A":2}}`: "",
		`{"id":1,"ID":2}`:                   "ID",
		`{"id":1,"ID":"text"}`:              "ID",
		`{"URL":1,"url":2}`:                 "url",
		`{"lines":[{"sku":"a","SKU":"b"}]}`: "lines[0].SKU",
		`{"id":1,"Id":0}`:                   "Id", // Even a default would overwrite the value of id.
	})
}

func TestTypedFailsForAValueOfAnotherTypeButNotForNull(t *testing.T) {
	task := Typed(func(_ context.Context, args struct{ Size []int }, _ Job) (any, error) { return args.Size, nil })
	for args, want := range map[string]string{`{"SIZE":[1,null,3]}`: "[1,0,3]", `{"size":[1,2,"px"]}`: ""} {
		executeJob(context.Background(), task, Job{Args: []byte(args)}, func(report runReport) {
			if string(report.Result) != want || (report.Error != nil) != (want == "") {
				t.Errorf("%s: got %+v, want %q", args, report, want)
			}
		})
	}
}

func TestArgumentsAndResultsOfParentsArriveUnchanged(t *testing.T) {
	const value = `{"id":1234567890123456789012,"ID":[1,2,{"a.b":null}],"":0.10}`
	plain := func(_ context.Context, job Job) (any, error) { return job.Args, nil }
	typed := Typed(func(_ context.Context, _ map[string]any, job Job) (any, error) { return job.Parents[0].Result, nil })
	script{tasks: []TaskFunc{plain, typed}, intercept: func(_ workRequest, _ int, answer *workAnswer) *reply {
		for index := range answer.Jobs {
			answer.Jobs[index].Args = []byte(value)
			answer.Jobs[index].Parents = []JobParent{{Result: []byte(value)}}
		}
		return nil
	}}.expect(context.Background(), t, value, value)
}

// pointFromPair is decoded from [x, y]. It panics on a shorter list, which the task's declaration rules out.
type pointFromPair struct{ X, Y int }

func (p *pointFromPair) UnmarshalJSON(text []byte) error {
	var pair []int
	if err := json.Unmarshal(text, &pair); err != nil {
		return err
	}
	p.X, p.Y = pair[0], pair[1]
	if p.X < 0 {
		return errors.New("x is negative")
	}
	return nil
}

func TestSearchForAnUnknownFieldSurvivesAPanicInUnmarshalJSON(t *testing.T) {
	task := Typed(func(context.Context, struct{ Point pointFromPair }, Job) (any, error) { return nil, nil })
	executeJob(context.Background(), task, Job{Args: []byte(`{"point":[-1,2]}`)}, func(report runReport) {
		if report.Error == nil || !strings.Contains(*report.Error, "x is negative") {
			t.Errorf("want the error of UnmarshalJSON, got %+v", report)
		}
	})
	executeJob(context.Background(), task, Job{Args: []byte(`{"point":[-1,2],"relative":true}`)}, func(report runReport) {
		if report.Unknown != "relative" {
			t.Errorf("want the unknown argument, got %+v", report)
		}
	})
}

func TestEnqueueTellsARefusalFromAnUnknownOutcome(t *testing.T) {
	ctx, timeOut := context.WithCancel(context.Background())
	refuses := serve(t, func([]byte, http.Header) *reply { return problem(422, "payload") })
	_, err := refuses.Enqueue(ctx, "t", nil, EnqueueOptions{})
	if response := new(ResponseError); !errors.As(err, &response) || *response != (ResponseError{422, "payload", "is payload"}) {
		t.Errorf("got %v", err)
	}
	down := serve(t, func([]byte, http.Header) *reply { timeOut(); return &reply{502, ""} })
	_, err = down.Enqueue(ctx, "t", nil, EnqueueOptions{IdempotencyKey: "k"})
	if unconfirmed := new(UnconfirmedError); !errors.As(err, &unconfirmed) || unconfirmed.IdempotencyKey != "k" {
		t.Errorf("got %v", err)
	}
}

func TestInvalidConnectionIsRefusedWithoutRepeatingASecret(t *testing.T) {
	for _, client := range []Client{{Server: "secret@localhost:1"}, {Token: "se\ncret"}} {
		err := client.Work(context.Background(), nil, WorkerOptions{})
		if err == nil || !strings.Contains(err.Error(), "RELET_") || strings.Contains(err.Error(), "cret") {
			t.Errorf("got %v", err)
		}
	}
}
