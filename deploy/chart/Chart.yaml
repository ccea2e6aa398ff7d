apiVersion: v2
name: chainmail
description: A cluster of Chainmail members, which hand over their keys before they are scaled down
version: 0.7.0 # make reference copies it from server/version.go
kubeVersion: ">=1.30.0-0" # for ValidatingAdmissionPolicy
