package api

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/budget"
	"chainmail/internal/member"
	"chainmail/rpc"
	"chainmail/workflow"
)

// maxApplicationBodyBytes limits the body of a request to an application's own route, unless it is a message.
const maxApplicationBodyBytes = 1 << 20

type budgetKey struct{}

// WithBudget returns a base context for the HTTP server of the member that has the budget b.
func WithBudget(ctx context.Context, b *budget.Budget) context.Context {
	return context.WithValue(ctx, budgetKey{}, b)
}

// BudgetOf returns the budget of the member behind h, or nil if h is not a member.
func BudgetOf(h calls.Holder) *budget.Budget {
	if self, ok := calls.Of(h).(*member.Self); ok {
		return self.Budget
	}
	return nil
}

// ServeJSON serves a request to an application's own JSON route, for package httpapi. It decodes
// the body, calls f, and replies with the result or the error. It takes the memory from the member
// that serves r, or else from budget.Process.
func ServeJSON[Req, Resp any](w http.ResponseWriter, r *http.Request, f func(*http.Request, Req) (Resp, error)) {
	serveJSON(servingBudget(r), maxApplicationBodyBytes, w, r, f)
}

// ServeMessage is like ServeJSON for a body that is a message for an actor of h, and so may be larger.
// If h is a member, it takes the memory from that.
func ServeMessage[Req, Resp any](
	h calls.Holder, w http.ResponseWriter, r *http.Request, f func(*http.Request, Req) (Resp, error),
) {
	b := cmp.Or(BudgetOf(h), servingBudget(r))
	serveJSON(b, maxMessageBody(b, 0), w, r, f)
}

// CheckRouteKey returns an error if the request has no {key}. The actor would refuse it too, but WriteError
// hides the reason.
func CheckRouteKey(r *http.Request) error {
	if r.PathValue("key") == "" {
		return problem("rejected", "the path has no key; the pattern of the route needs the wildcard {key} or {key...}")
	}
	return nil
}

func servingBudget(r *http.Request) *budget.Budget {
	b, _ := r.Context().Value(budgetKey{}).(*budget.Budget)
	return cmp.Or(b, &budget.Process)
}

func serveJSON[Req, Resp any](
	b *budget.Budget, maxBytes int64, w http.ResponseWriter, r *http.Request, f func(*http.Request, Req) (Resp, error),
) {
	if err := new(http.CrossOriginProtection).Check(r); err != nil {
		WriteError(w, problem("wrong-origin", "%v", err))
		return
	}
	defer meterBody(w, r, b, &b.ApplicationRequests, maxBytes).release()
	var req Req
	err := readBody(r, &req)
	if err == nil {
		err = respond(b, w, r, http.StatusOK, func(ctx context.Context) (Resp, error) {
			return f(r.WithContext(guardIdempotencyKey(ctx, r, req)), req)
		})
	}
	if err != nil {
		WriteError(w, err)
	}
}

// WriteError sends err as the error response of an application's own route, for httpapi.Error. It
// uses the API's format (RFC 9457), without what is meant for operators.
func WriteError(w http.ResponseWriter, err error) { writeProblem(w, publicProblem(err)) }

// publicProblem returns what WriteError sends.
func publicProblem(err error) *Problem {
	p := customerProblem(err)
	p.Hint = ""
	p.Version = 0
	own, _ := errors.AsType[*rpc.HandlerError](err)
	// The status of the application's error would claim that the outcome is known.
	if own != nil && host.IsErrorStatus(own.HTTPStatus) && !p.UnknownOutcome {
		p.Status = own.HTTPStatus
	}
	return p
}

// customerProblem converts err to a new Problem that names no method, type or key of the cluster.
func customerProblem(err error) *Problem {
	p := new(*problemOf(err))
	if errors.As(err, new(*Problem)) {
		// ServeJSON makes these about the HTTP request itself, for example about a malformed body.
		return p
	}
	if run, ok := errors.AsType[*workflow.Error](err); ok {
		p = problem(string(rpc.ErrFailed), "")
		p.Detail = p.Title
		p.ErrorCode = run.Code
		// An error with a code is one that the application or package workflow has declared, so its text
		// may be shown.
		if run.Code != nil && run.Unwrap() != nil { // run.Text names steps and other runs
			p.Detail = run.Unwrap().Error()
		}
		return p
	}
	if call, ok := errors.AsType[*rpc.Error](err); ok {
		p.Detail = cmp.Or(customerText(call, host.ListedIn(err)), p.Title)
		return p
	}
	switch class := rpc.ClassOf(err); { // the route's own error
	case class != "":
		p = problem(string(class), "%v", err)
	case errors.As(err, new(*rpc.HandlerError)):
		p = problem(string(rpc.ErrFailed), "%v", err)
	case errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled):
		p = problem(string(rpc.ErrUnknownOutcome), "")
		p.Detail = p.Title // the text may name a run
	}
	return p
}

// customerText returns what the application has written about a failed call, or "". listed is the entry
// of Options.Errors, or nil. Other errors without a class are mistakes, whose texts are for developers.
func customerText(call *rpc.Error, listed error) string {
	hasOwnClass := call.AppCode == protocol.AppFailed && call.Class != rpc.ErrFailed
	// Only a text arrives from the handler. If it includes the error of a nested call, it has TYPE/KEY.
	mayNameKey := strings.Contains(call.Text, "/")
	switch {
	case (listed != nil || hasOwnClass) && !mayNameKey:
		return call.Text
	case listed != nil:
		return listed.Error()
	}
	return ""
}
