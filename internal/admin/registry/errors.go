package registry

import (
	"errors"
	"fmt"
	"net/http"
)

// The error codes of Confluent's API. The first three digits are the HTTP status.
const (
	codeMalformed          = 400
	codeDenied             = 40301
	codeNoRoute            = 404
	codeNoSubject          = 40401
	codeNoVersion          = 40402
	codeNoSchema           = 40403
	codeSubjectSoftDeleted = 40404
	codeSubjectIsLive      = 40405
	codeVersionSoftDeleted = 40406
	codeVersionIsLive      = 40407
	codeNoLevel            = 40408
	codeNoMode             = 40409
	codeWrongMethod        = 405
	codeIncompatible       = 409
	codeInvalidSchema      = 42201
	codeInvalidVersion     = 42202
	codeInvalidLevel       = 42203
	codeInvalidMode        = 42204
	codeNotPermitted       = 42205
	codeReferenced         = 42206
	codeInvalidSubject     = 42208
	codeStore              = 50001
	codeUnavailable        = 50301
)

// apiError is the body of a response that rejects a request. Any other error may pass, so the request is tried again.
type apiError struct {
	Code    int    `json:"error_code"`
	Message string `json:"message"`
}

func reject(code int, format string, args ...any) error {
	return &apiError{code, fmt.Sprintf(format, args...)}
}

func (e *apiError) Error() string { return e.Message }

func (e *apiError) status() int {
	if e.Code >= 1000 {
		return e.Code / 100
	}
	return e.Code
}

func isNotFound(err error) bool {
	failure, isRejection := errors.AsType[*apiError](err)
	return isRejection && failure.status() == http.StatusNotFound
}
