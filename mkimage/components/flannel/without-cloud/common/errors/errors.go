// Package errors is a stub of the error package of the Tencent Cloud SDK.
package errors

// TencentCloudSDKError is the error type of the API. The stub never returns it.
type TencentCloudSDKError struct{}

func (*TencentCloudSDKError) Error() string { return "this build has no client for Tencent Cloud" }
