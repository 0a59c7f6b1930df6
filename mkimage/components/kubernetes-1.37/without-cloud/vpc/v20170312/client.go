// Package v20170312 is empty. It lets "go mod tidy" resolve a backend of flannel that is not built.
package v20170312
