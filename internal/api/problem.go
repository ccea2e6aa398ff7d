package api

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/rpc"
)

// Problem is the error type of the API: an RFC 9457 problem details object with additional fields.
type Problem struct {
	Type           string  `json:"type"` // "urn:chainmail:problem:" + Code
	Title          string  `json:"title"`
	Status         int     `json:"status"`
	Detail         string  `json:"detail"`
	Code           string  `json:"code"`                 // does not change between versions
	Hint           string  `json:"hint,omitempty"`       // what to do next
	ErrorCode      *uint16 `json:"error_code,omitempty"` // the key of the handler's error in actor.Options.Errors
	Change         string  `json:"change,omitempty"`
	Version        uint64  `json:"version,omitempty"` // version of the placement that led to the error
	UnknownOutcome bool    `json:"unknown_outcome,omitempty"`
	Expired        bool    `json:"expired,omitempty"` // the dedup table no longer has the outcome, so a retry is useless
	Silent         bool    `json:"-"`                 // set by the client if the member did not answer before the deadline

}

func (p *Problem) Error() string { return p.Detail }

// Is reports whether target is the sentinel error for p.Code, so that clients can write
// errors.Is(err, rpc.ErrNotFound) and the like.
func (p *Problem) Is(target error) bool {
	if p.Code == "key-reused" {
		return target == rpc.ErrRejected || target == rpc.ErrKeyReused
	}
	return target == rpc.Class(p.Code)
}

// codeInfo holds the HTTP status, the title and the default hint (what to do next) of an API error
// code.
type codeInfo struct {
	status      int
	title, hint string
}

var codes = map[string]codeInfo{
	"bad-request":  {http.StatusBadRequest, "Request is not valid", "correct the request"},
	"not-found":    {http.StatusNotFound, "Key has no value", "cluster actors list TYPE"},
	"unknown-path": {http.StatusNotFound, "No such path", "cluster --version; cluster status"},
	"no-api": {http.StatusNotFound, "No API at this address",
		"add the prefix under which the application serves the API to --http-addr, for example HOST:PORT/chainmail"},
	"unknown-member":  {http.StatusNotFound, "No such member", "cluster members"},
	"unknown-change":  {http.StatusNotFound, "No such change", "cluster change list"},
	"stamp-mismatch":  {http.StatusConflict, "Value has a different stamp", "read the value again"},
	"duplicate":       {http.StatusConflict, "Another key has this value of a unique index", "choose another value"},
	"stale":           {http.StatusConflict, "Placement has a different version", "cluster change plan"},
	"change-running":  {http.StatusConflict, "Another change is running", "cluster change watch"},
	"compacted":       {http.StatusGone, "History is compacted", "continue at the offset that is named, or else at one from: cluster topic show"},
	"cluster-version": {http.StatusConflict, "A member's program does not support the cluster version", "cluster upgrade status"},
	"warning": {http.StatusConflict, "Change has a warning that is not accepted",
		"correct that, or accept the warning by its name; to see all: cluster change plan"},
	"key-reused":      {http.StatusConflict, "Idempotency key belongs to another request", "use a new key only for a new request"},
	"formed":          {http.StatusConflict, "Cluster exists already", "cluster join ADDR"},
	"wrong-cluster":   {http.StatusConflict, "Member of another cluster", "cluster config show"},
	"invalid":         {http.StatusUnprocessableEntity, "Refused", "cluster members"},
	"rejected":        {http.StatusUnprocessableEntity, "Call was rejected", ""},
	"banned":          {http.StatusGone, "Incarnation was removed", "start the member again"},
	"last-member":     {http.StatusConflict, "Last member cannot leave", "stop the process"},
	"no-cluster":      {http.StatusConflict, "Not part of a cluster", "cluster join ADDR, or stop the process"},
	"not-ready":       {http.StatusServiceUnavailable, "Not ready", "cluster status"},
	"no-leader":       {http.StatusServiceUnavailable, "No leader", "cluster members"},
	"handler-failed":  {http.StatusUnprocessableEntity, "Handler failed", ""},
	"unavailable":     {http.StatusServiceUnavailable, "Key is unavailable", "cluster actors show TYPE KEY"},
	"closed":          {http.StatusServiceUnavailable, "Member is stopping", "ask another member"},
	"overloaded":      {http.StatusTooManyRequests, "A queue, the memory or the disk is full", "try again later, or see: cluster status"},
	"unknown-outcome": {http.StatusGatewayTimeout, "Outcome is not known", "read the state before trying again"},
	"unauthorized": {http.StatusUnauthorized, "Unknown caller",
		"add --token, or --cert-file and --key-file with a certificate of this cluster"},
	"forbidden": {http.StatusForbidden, "Caller lacks the right", "use a token that allows it, or the certificate of an admin"},
	"needs-tls": {http.StatusBadRequest, "API uses TLS",
		"add --ca-file, --cert-file and --key-file, or set CLUSTER_CA_FILE, CLUSTER_CERT_FILE and CLUSTER_KEY_FILE; " +
			"if your system trusts the CA, begin --http-addr with https://"},
	"wrong-host": {http.StatusForbidden, "Unknown host name",
		"ask the member by its address, or add the name to acl.hosts in its configuration"},
	"wrong-origin": {http.StatusForbidden, "Web page is not allowed",
		"add the page's origin to acl.origins in the member's configuration"},
	"internal": {http.StatusInternalServerError, "Error", "look at the member's log"},
}

// problem returns an API error with the given error code and a formatted message. The code
// determines its HTTP status, title and hint.
func problem(code, format string, args ...any) *Problem {
	info := codes[code]
	return &Problem{Type: "urn:chainmail:problem:" + code, Title: info.title, Status: info.status, Code: code, Hint: info.hint,
		Detail: fmt.Sprintf(format, args...), UnknownOutcome: code == "unknown-outcome"}
}

// sentinelCodes maps Go sentinel errors to the error codes of the HTTP API. The first match wins.
var sentinelCodes = []struct {
	err  error
	code string
}{
	{chainmail.ErrLastMember, "last-member"}, {chainmail.ErrNoCluster, "no-cluster"},
	{rpc.ErrClosed, "closed"}, {chainmail.ErrRemoved, "banned"},
	{coordinator.ErrFormed, "formed"}, {coordinator.ErrWrongCluster, "wrong-cluster"},
	{coordinator.ErrWrongVoter, "bad-request"}, {coordinator.ErrSilentVoter, "not-ready"},
	{coordinator.ErrAddress, "invalid"}, {coordinator.ErrUnknownOutcome, "unknown-outcome"},
	{coordinator.ErrNoLeader, "no-leader"}, {coordinator.ErrNotLeader, "no-leader"},
	{coordinator.ErrClosed, "closed"}, {coordinator.ErrBusy, "overloaded"},
	{context.DeadlineExceeded, "no-leader"}, {context.Canceled, "closed"},
}

// problemOf converts any error to the API error (RFC 9457 problem details) that is sent to the
// caller. An unrecognized error gets the code "internal".
func problemOf(err error) *Problem {
	var p *Problem
	var call *rpc.Error
	var refused *coordinator.Refusal
	switch {
	case errors.As(err, &p):
		return p
	case errors.As(err, &call):
		code := string(call.Class)
		if call.Cause == rpc.ErrKeyReused {
			code = "key-reused"
		}
		p = problem(code, "%v", err)
		p.Version = call.Version
		// With an AppCode, the owner itself has answered so, and a retry would learn nothing more.
		p.Expired = call.AppCode != 0 && p.UnknownOutcome
		// The handler has returned an error of actor.Options.Errors. AppListed was added to its code.
		if call.AppCode >= protocol.AppListed {
			p.ErrorCode = new(call.AppCode - protocol.AppListed)
		}
		arg := call.Key
		if strings.Contains(arg, " ") {
			arg = fmt.Sprintf("%q", arg) // for the shell
		}
		p.Hint = strings.NewReplacer("TYPE", call.Type, "KEY", arg).Replace(p.Hint)
		return p
	case errors.As(err, new(*protocol.AppError)): // a message that could not be converted
		return problem("bad-request", "%v", err)
	case errors.As(err, &refused):
		p = problem(refused.Code.String(), "%v", err)
		p.Version = refused.Version
		p.Change = refused.ID
		return p
	}
	for _, c := range sentinelCodes {
		if errors.Is(err, c.err) {
			return problem(c.code, "%v", err)
		}
	}
	return problem("internal", "%v", err)
}

// hints maps API error codes to advice on what to do next, usually a command to run. A route uses
// it to override default advice that does not suit the route.
type hints map[string]string

// apply converts err to an API error, and replaces its advice on what to do next if h has an entry
// for its code. It returns nil if err is nil.
func (h hints) apply(err error) error {
	if err == nil {
		return nil
	}
	p := problemOf(err)
	p.Hint = cmp.Or(h[p.Code], p.Hint)
	return p
}

func writeProblem(w http.ResponseWriter, err error) {
	p := problemOf(err)
	if p.Status == 0 { // this version does not know the code
		p.Status = http.StatusInternalServerError
	}
	w.Header().Set("Content-Type", problemMedia)
	if p.Status == http.StatusServiceUnavailable || p.Status == http.StatusTooManyRequests {
		w.Header().Set("Retry-After", "1")
	}
	if p.Status == http.StatusUnauthorized {
		// A caller that has renewed its certificate can present it only on a new connection.
		w.Header().Set("Connection", "close")
	}
	w.WriteHeader(p.Status)
	json.NewEncoder(w).Encode(p)
}
