// Replaces the message for browsers without scripts. It uses old syntax, so that any browser can run it.
(function () {
  var status = document.getElementById("status");
  // This module has one function, which returns a constant of 128 bits.
  var simd = [0, 97, 115, 109, 1, 0, 0, 0, 1, 5, 1, 96, 0, 1, 123, 3, 2, 1, 0, 10, 8, 1, 6, 0, 65, 0, 253, 15, 11];
  if (typeof WebAssembly !== "object" || !WebAssembly.validate(new Uint8Array(simd))) {
    status.textContent =
      "This page needs WebAssembly with SIMD, which this browser lacks or has turned off. Open it in a current " +
      "version of Chrome, Edge, Firefox or Safari.";
    return;
  }
  status.textContent = "Loading the model…";
  addEventListener("error", function (event) {
    status.textContent = "This browser cannot load the model (" + event.message + "). Try another browser or device.";
  });
})();
